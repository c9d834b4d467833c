<?php
function setting($name, $default) {
    $file = getenv("WORDPRESS_{$name}_FILE");
    return $file ? rtrim(file_get_contents($file), "\r\n") : (getenv("WORDPRESS_$name") ?: $default);
}

define('DB_HOST', setting('DB_HOST', 'mysql'));
define('DB_NAME', setting('DB_NAME', 'wordpress'));
define('DB_USER', setting('DB_USER', ''));
define('DB_PASSWORD', setting('DB_PASSWORD', ''));
define('DB_CHARSET', 'utf8');
$table_prefix = setting('TABLE_PREFIX', 'wp_');
// salts

if (str_contains($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '', 'https')) {
    $_SERVER['HTTPS'] = 'on';
}
eval(setting('CONFIG_EXTRA', ''));

defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
