<?php
file_put_contents(__DIR__ . "/requests.log", $_SERVER["QUERY_STRING"] . "\n", FILE_APPEND);
if ($_SERVER["QUERY_STRING"] == "slow") sleep(1);
echo strlen(file_get_contents("php://input"));
