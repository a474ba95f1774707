//! The frameworks of other projects, such as Celery, Django, Bull and Sidekiq. Only `./check --long` runs
//! these tests, so no other test may need their packages.

mod confined;
mod default_settings;
mod fixtures;
mod libraries;
mod proxy;
mod servers;
mod sharding;

use std::process::Command;

use crate::support::programs::{IOREDIS, NODE_REDIS, REDIS_PY, script};

const PYTHON_APPLICATIONS: [&str; 4] = [REDIS_PY, "django==5.2.20", "flask==3.1.3", "flask-session==0.8.0"];
const NODE_APPLICATIONS: [&str; 4] = [IOREDIS, NODE_REDIS, "connect-redis@11.0.0", "express-session@1.19.0"];
const PYTHON_SCRIPTS: [&str; 7] = [
    REDIS_PY,
    "celery==5.7.0",
    "django==5.2.20",
    "django-redis==7.0.0",
    "dramatiq==2.2.1",
    "limits==5.8.0",
    "python-redis-lock==4.0.1",
];
const NODE_SCRIPTS: [&str; 4] = [IOREDIS, "bull@4.16.5", "rate-limiter-flexible@11.6.2", "redlock@4.2.0"];
const LANGGRAPH: [&str; 2] = ["langgraph==1.3.6", "langgraph-checkpoint-redis==0.5.2"];
const PYTHON_STREAMS: [&str; 2] = [REDIS_PY, "rq==3.1.0"];
const NODE_STREAMS: [&str; 2] = [IOREDIS, "bullmq@6.7.12"];

fn sidekiq() -> Command {
    let mut sidekiq = Command::new("ruby");
    sidekiq.arg(script("sidekiq.rb"));
    sidekiq
}

/// Laravel's queue and Symfony Messenger.
fn php_queues() -> Command {
    let mut php = Command::new("php");
    php.arg(script("php_queues.php"));
    php
}
