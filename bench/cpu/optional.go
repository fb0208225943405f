package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"headgate/bench/stage"
)

// optionalScenarios are those of proxies that Debian 12 lacks or has only in an old version. Each runs if its program, which
// is the first word of its key, is on the PATH.
func optionalScenarios() []scenario {
	return []scenario{
		{"traefik_1", "Traefik, 1 host", oneUpstream(1), static, traefik, requests},
		{"traefik_1000", "Traefik, 1,000 hosts", oneUpstream(1000), static, traefik, requests},
		{"caddy_1", "Caddy, 1 host", oneUpstream(1), static, caddy, requests},
	}
}

func optionalPrograms() []string { return []string{"traefik", "caddy"} }

// optional returns the optional program that the scenario needs, if there is one.
func (s scenario) optional() (program string, ok bool) {
	program, _, _ = strings.Cut(s.key, "_")
	return program, slices.Contains(optionalPrograms(), program)
}

func installed(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

// idleConnections is what nginx keeps open to an upstream. With Caddy's default of 32 it would reconnect all the time.
const idleConnections = 320

// traefik starts Traefik with a router for each host, from a file. It runs no middleware and contacts nobody.
func traefik(ctx context.Context, s *stage.Stage, a side) (worker, error) {
	routers, services := object{}, object{}
	for i := range a.site.hosts {
		routers[fmt.Sprintf("h%d", i)] = object{"rule": "Host(`" + a.site.host(i) + "`)", "service": fmt.Sprintf("s%d", i%a.site.upstreams)}
	}
	for u := range a.site.upstreams {
		services[fmt.Sprintf("s%d", u)] = object{"loadBalancer": object{"servers": a.site.servers(u, "url", "http://")}}
	}
	routes, err := writeJSON(s, a, "routes.yaml", object{"http": object{"routers": routers, "services": services}})
	if err != nil {
		return nil, err
	}
	// A file, not flags: Traefik ignores flags if it finds a file in one of its default places.
	file, err := writeJSON(s, a, "traefik.yaml", object{
		"global":           object{"checkNewVersion": false, "sendAnonymousUsage": false},
		"entryPoints":      object{"web": object{"address": a.address}},
		"providers":        object{"file": object{"filename": routes, "watch": false}},
		"serversTransport": object{"maxIdleConnsPerHost": idleConnections},
	})
	if err != nil {
		return nil, err
	}
	return startOnOneCore(ctx, s, a, "traefik", "--configFile="+file)
}

// caddy starts Caddy with a route for each host, without its admin API and without ACME.
func caddy(ctx context.Context, s *stage.Stage, a side) (worker, error) {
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
	file, err := writeJSON(s, a, "caddy.json", object{
		"admin":   object{"disabled": true, "config": object{"persist": false}},
		"logging": object{"logs": object{"default": object{"level": "ERROR"}}},
		"apps":    object{"http": object{"servers": object{"web": server}}},
	})
	if err != nil {
		return nil, err
	}
	return startOnOneCore(ctx, s, a, "env", "XDG_DATA_HOME="+s.Dir, "XDG_CONFIG_HOME="+s.Dir, "caddy", "run", "--config", file)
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
func writeJSON(s *stage.Stage, a side, name string, content object) (string, error) {
	text, err := json.Marshal(content)
	if err != nil {
		return "", fmt.Errorf("encode %s: %w", name, err)
	}
	file := filepath.Join(s.Dir, a.name+"-"+name)
	return file, os.WriteFile(file, text, 0o600)
}

// startOnOneCore starts a Go program on the measured core, so that all its threads stay there and its runtime plans for
// one core. It waits for an answer, because Traefik listens before it has routes.
func startOnOneCore(ctx context.Context, s *stage.Stage, a side, argv ...string) (worker, error) {
	core, _, err := stage.Cores()
	if err != nil {
		return nil, err
	}
	p, err := s.Start(ctx, a.name, nil, append([]string{"taskset", "-c", strconv.Itoa(core)}, argv...)...)
	if err != nil {
		return nil, err
	}
	err = p.Await(ctx, startTimeout, func(ctx context.Context) error {
		_, err := ask(ctx, a)
		return err
	})
	return func(context.Context) (int, error) { return p.PID(), nil }, err
}
