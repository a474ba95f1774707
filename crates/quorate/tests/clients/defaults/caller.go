// Calls a library for Go with its default settings. Arguments: the library, the port, and the kind of call.
//
// Makes one call for each key on the standard input, and prints its result or "error".
package main

import (
	"bufio"
	"fmt"
	"os"

	oldRedigo "github.com/garyburd/redigo/redis"
	"github.com/gomodule/redigo/redis"
	v2 "gopkg.in/redis.v2"
	v5 "gopkg.in/redis.v5"
)

const script = "return redis.call('INCR', KEYS[1])"

type calls map[string]func(key string) (int64, error)

type connection interface {
	Do(name string, arguments ...interface{}) (interface{}, error)
	Send(name string, arguments ...interface{}) error
	Close() error
}

func redigo(connect func() connection) calls {
	// Sends these commands together, and returns the last number in the last reply.
	send := func(commands ...[]interface{}) (int64, error) {
		db := connect()
		defer db.Close()
		last := commands[len(commands)-1]
		for _, words := range commands[:len(commands)-1] {
			if err := db.Send(words[0].(string), words[1:]...); err != nil {
				return 0, err
			}
		}
		reply, err := db.Do(last[0].(string), last[1:]...)
		if replies, isList := reply.([]interface{}); isList {
			reply = replies[0]
		}
		return redis.Int64(reply, err)
	}
	type words = []interface{}
	return calls{
		"single":      func(key string) (int64, error) { return send(words{"INCR", key}) },
		"pop":         func(key string) (int64, error) { return send(words{"LPOP", key}) },
		"pipeline":    func(key string) (int64, error) { return send(words{"GET", key}, words{"INCR", key}) },
		"transaction": func(key string) (int64, error) { return send(words{"MULTI"}, words{"INCR", key}, words{"EXEC"}) },
		"script":      func(key string) (int64, error) { return send(words{"EVAL", script, 1, key}) },
	}
}

func goRedis2(address string) calls {
	db := v2.NewTCPClient(&v2.Options{Addr: address})
	return calls{
		"single": func(key string) (int64, error) { return db.Incr(key).Result() },
		"pop":    func(key string) (int64, error) { return db.LPop(key).Int64() },
		"pipeline": func(key string) (int64, error) {
			batch := db.Pipeline()
			batch.Exists(key)
			count := batch.Incr(key)
			_, err := batch.Exec()
			return count.Val(), err
		},
		"transaction": func(key string) (int64, error) {
			batch := db.Multi()
			defer batch.Close()
			var count *v2.IntCmd
			_, err := batch.Exec(func() error { count = batch.Incr(key); return nil })
			return count.Val(), err
		},
		"script": func(key string) (int64, error) { return redis.Int64(db.Eval(script, []string{key}, nil).Result()) },
	}
}

func goRedis5(address string) calls {
	db := v5.NewClient(&v5.Options{Addr: address})
	together := func(batch *v5.Pipeline, key string) (int64, error) {
		batch.Exists(key)
		count := batch.Incr(key)
		_, err := batch.Exec()
		return count.Val(), err
	}
	return calls{
		"single":      func(key string) (int64, error) { return db.Incr(key).Result() },
		"pop":         func(key string) (int64, error) { return db.LPop(key).Int64() },
		"pipeline":    func(key string) (int64, error) { return together(db.Pipeline(), key) },
		"transaction": func(key string) (int64, error) { return together(db.TxPipeline(), key) },
		"script":      func(key string) (int64, error) { return redis.Int64(db.Eval(script, []string{key}).Result()) },
	}
}

func main() {
	library, address, kind := os.Args[1], "127.0.0.1:"+os.Args[2], os.Args[3]
	pool := redis.Pool{MaxIdle: 1, Dial: func() (redis.Conn, error) { return redis.Dial("tcp", address) }}
	oldPool := oldRedigo.Pool{MaxIdle: 1, Dial: func() (oldRedigo.Conn, error) { return oldRedigo.Dial("tcp", address) }}
	call := map[string]calls{
		"redigo":     redigo(func() connection { return pool.Get() }),
		"old-redigo": redigo(func() connection { return oldPool.Get() }),
		"go-redis-2": goRedis2(address),
		"go-redis-5": goRedis5(address),
	}[library][kind]
	for keys := bufio.NewScanner(os.Stdin); keys.Scan(); {
		if number, err := call(keys.Text()); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Println(number)
		}
	}
}
