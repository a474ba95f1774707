<?php
// Passes jobs through Laravel's queue and through Symfony Messenger, and checks that each arrives once and in order. It prints "now" after the
// first jobs, and ends when its input does. Argument: the port of a proxy.

// The frameworks are older than this PHP.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require 'Symfony/Component/Messenger/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;
use Symfony\Component\Messenger\Bridge\Redis\Transport\Connection;
use Symfony\Component\Messenger\Bridge\Redis\Transport\RedisTransport;
use Symfony\Component\Messenger\Envelope;

function expect($wanted, $found, string $what): void
{
    if ($wanted !== $found) {
        throw new RuntimeException("$what: expected " . json_encode($wanted) . ', found ' . json_encode($found));
    }
}

[$port, $database] = [(int) $argv[1], (int) getenv('FIRST_DATABASE')];
$application = new Container();
$server = ['host' => '127.0.0.1', 'port' => $port, 'database' => $database, 'read_timeout' => 60];
$laravel = new RedisQueue(new RedisManager($application, 'phpredis', ['default' => $server]));
$laravel->setContainer($application);
$symfony = new RedisTransport(Connection::fromDsn("redis://127.0.0.1:$port/messages", ['dbindex' => $database, 'delete_after_ack' => true]));

stream_set_blocking(STDIN, false);
for ($number = 1; fread(STDIN, 1) === '' && !feof(STDIN); $number++) {
    $laravel->push('Job', ['number' => $number]);
    // The first attempt gives the job back.
    $laravel->pop()->release(0);
    $job = $laravel->pop();
    expect([$number, 2], [$job->payload()['data']['number'], $job->attempts()], 'the job of Laravel and its attempts');
    $job->delete();
    expect(0, $laravel->size(), 'the jobs that are left');

    $symfony->send(new Envelope((object) ['number' => $number]));
    $envelopes = [...$symfony->get()];
    expect([$number], array_map(fn ($envelope) => $envelope->getMessage()->number, $envelopes), 'the messages of Symfony');
    $symfony->ack($envelopes[0]);
    expect([], [...$symfony->get()], 'the messages that are left');
    if ($number === 10) {
        echo "now\n";
    }
}
echo "all applications ok\n";
