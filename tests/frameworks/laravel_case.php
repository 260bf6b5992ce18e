<?php
// Laravel's cache and queue: `php laravel_case.php URL`, with the URLs of cases.py.

foreach (['Cache', 'Config', 'Container', 'Events', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}
require_once 'Predis/Autoloader.php';
Predis\Autoloader::register();

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

function check($actual, $expected): void
{
    if ($actual !== $expected) {
        throw new RuntimeException(json_encode($actual) . ' is not ' . json_encode($expected));
    }
}

function cache(RedisManager $redis): void
{
    $cache = new Repository(new RedisStore($redis));
    $cache->putMany(['a' => 'one', 'b' => 'two'], 60);
    check($cache->many(['a', 'b', 'c']), ['a' => 'one', 'b' => 'two', 'c' => null]);
    check([$cache->add('a', 'other', 60), $cache->add('c', 'three', 60), $cache->increment('count')], [false, true, 1]);
    $cache->tags(['people'])->put('d', 'four', 60);
    $cache->tags(['people'])->put('e', 'five', 60);
    check($cache->tags(['people'])->get('d'), 'four');
    $cache->tags(['people'])->flush();
    check($cache->tags(['people'])->get('e'), null);
    $lock = $cache->lock('lock', 60);
    check([$lock->get(), $cache->lock('lock', 60)->get(), $lock->release()], [true, false, true]);
    $limiter = new RateLimiter($cache);
    $limiter->hit('login');
    check($limiter->tooManyAttempts('login', 1), true);
    $cache->flush();
    check($cache->get('a'), null);
}

function queue(RedisManager $redis, bool $transactions): void
{
    $queue = new RedisQueue($redis, 'default', null, 60, 1);
    $queue->setContainer(new Container());
    $queue->push('first');
    $queue->later(-1, 'delayed');
    $transactions ? $queue->bulk(['second', 'third']) : array_map([$queue, 'push'], ['second', 'third']);
    check($queue->size(), 4);
    $queue->pop()->release();
    $done = [];
    while ($job = $queue->pop()) {
        $done[$job->getName()] = $job->attempts();
        $job->delete();
    }
    check($done, ['second' => 1, 'third' => 1, 'delayed' => 1, 'first' => 2]);
    check($queue->size(), 0);
}

$url = $argv[1];
if (str_starts_with($url, 'sentinel:')) {
    // Laravel supports Sentinel through Predis, which reads from replicas and checks their ROLE.
    $sentinels = array_map(fn ($address) => "tcp://$address", explode(',', substr($url, strlen('sentinel://'))));
    $drivers = ['predis' => [...$sentinels, 'options' => ['replication' => 'sentinel', 'service' => 'mymaster']]];
} else {
    $drivers = ['phpredis' => ['url' => $url], 'predis' => ['url' => $url]];
}
foreach ($drivers as $driver => $connection) {
    $redis = new RedisManager(new Container(), $driver, ['default' => $connection]);
    cache($redis);
    // Predis refuses transactions through Sentinel.
    queue($redis, !isset($sentinels));
}
