<?php
// Prints the result of QUERY at URL.
require "Illuminate/Database/autoload.php";

$manager = new Illuminate\Database\Capsule\Manager();
$manager->addConnection(["url" => getenv("URL")]);
echo $manager->getConnection()->selectOne(getenv("QUERY"))->name, "\n";
