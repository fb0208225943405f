package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"headgate/bench/stage"
)

// optionalPrograms are proxies that Debian 12 lacks or has only in an old version. Their rows run if they are on the PATH.
func optionalPrograms() []string { return []string{"traefik", "caddy"} }

func installed(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

// idleConnections is what nginx keeps open to an upstream. With Caddy's default of 32 it would reconnect all the time.
const idleConnections = 320

// traefik starts Traefik with a router for each host, from a file. It runs no middleware and contacts nobody.
func traefik(ctx context.Context, a side) (worker, error) {
	routers, services := object{}, object{}
	for i := range a.site.hosts {
		routers[fmt.Sprintf("h%d", i)] = object{"rule": "Host(`" + a.site.host(i) + "`)", "service": fmt.Sprintf("s%d", i%a.site.upstreams)}
	}
	for u := range a.site.upstreams {
		services[fmt.Sprintf("s%d", u)] = object{"loadBalancer": object{"servers": a.site.servers(u, "url", "http://")}}
	}
	routes, err := writeJSON(a, "routes.yaml", object{"http": object{"routers": routers, "services": services}})
	if err != nil {
		return worker{}, err
	}
	// A file, not flags: Traefik ignores flags if it finds a file in one of its default places.
	file, err := writeJSON(a, "traefik.yaml", object{
		"global":           object{"checkNewVersion": false, "sendAnonymousUsage": false},
		"entryPoints":      object{"web": object{"address": a.address}},
		"providers":        object{"file": object{"filename": routes, "watch": false}},
		"serversTransport": object{"maxIdleConnsPerHost": idleConnections},
	})
	if err != nil {
		return worker{}, err
	}
	return startOnOneCore(ctx, a, "traefik", "--configFile="+file)
}

// caddy starts Caddy with a route for each host, without its admin API and without ACME.
func caddy(ctx context.Context, a side) (worker, error) {
	var routes []object
	for i := range a.site.hosts {
		routes = append(routes, object{
			"match": []object{{"host": []string{a.site.host(i)}}},
			"handle": []object{{
				"handler": "reverse_proxy", "upstreams": a.site.servers(i%a.site.upstreams, "dial", ""),
				"transport": object{"protocol": "http", "compression": false, "keep_alive": object{"max_idle_conns_per_host": idleConnections}},
			}},
		})
	}
	server := object{"listen": []string{a.address}, "automatic_https": object{"disable": true}, "routes": routes}
	file, err := writeJSON(a, "caddy.json", object{
		"admin":   object{"disabled": true, "config": object{"persist": false}},
		"logging": object{"logs": object{"default": object{"level": "ERROR"}}},
		"apps":    object{"http": object{"servers": object{"web": server}}},
	})
	if err != nil {
		return worker{}, err
	}
	return startOnOneCore(ctx, a, "env", "XDG_DATA_HOME="+a.stage.Dir, "XDG_CONFIG_HOME="+a.stage.Dir, "caddy", "run", "--config", file)
}

// servers lists the peers of an upstream as {field: prefix + address}.
func (s site) servers(upstream int, field, prefix string) []object {
	list := make([]object, s.peers)
	for i := range list {
		list[i] = object{field: fmt.Sprintf("%s%s:%d", prefix, s.peer(upstream, i), backendPort)}
	}
	return list
}

// writeJSON writes a configuration file of a side and returns its path. JSON is valid YAML.
func writeJSON(a side, name string, content object) (string, error) {
	text, err := json.Marshal(content)
	if err != nil {
		return "", fmt.Errorf("encode %s: %w", name, err)
	}
	file := filepath.Join(a.stage.Dir, a.name+"-"+name)
	return file, os.WriteFile(file, text, 0o600)
}

// startOnOneCore starts a Go program on the measured core, so that all its threads stay there and its runtime plans for
// one core. It waits for an answer, because Traefik listens before it has routes.
func startOnOneCore(ctx context.Context, a side, argv ...string) (worker, error) {
	core, _, err := stage.Cores()
	if err != nil {
		return worker{}, err
	}
	p, err := a.stage.Start(ctx, a.name, nil, append([]string{"taskset", "-c", strconv.Itoa(core)}, argv...)...)
	if err != nil {
		return worker{}, err
	}
	err = p.Await(ctx, waitTimeout, func(ctx context.Context) error {
		return keptConnections().exactly(ctx, a, 1)
	})
	return itself(p), err
}
