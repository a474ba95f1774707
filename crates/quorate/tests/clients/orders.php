<?php
// Orders with Predis and Sentinel, until it is killed. Prints the number of each one that is confirmed. Arguments: the name of the master, and the
// ports of the Sentinels.

// It is older than this PHP.
error_reporting(E_ERROR);
require 'Predis/autoload.php';

$sentinels = array_map(fn ($port) => "tcp://127.0.0.1:$port?timeout=1", array_slice($argv, 2));
$parameters = ['timeout' => 2, 'read_write_timeout' => 2];
$options = ['replication' => 'sentinel', 'service' => $argv[1], 'parameters' => $parameters];
for ($number = 0; ; ) {
    $db = new Predis\Client($sentinels, $options);
    // Otherwise Predis sends an order again if its reply is lost, and the order is stored twice.
    $db->getConnection()->setRetryLimit(0);
    try {
        while (true) {
            $number++;
            $db->rpush('orders', ["php $number"]);
            echo "$number\n";
            usleep(5000);
        }
    } catch (Predis\PredisException $error) {
        usleep(50000);
    }
}
