package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"headgate/bench/stage"
)

// firstPort is that of the first side; each has one of its own.
const firstPort = 8000

func oneUpstream(hosts int) site { return site{hosts: hosts, upstreams: 1, peers: 1} }

// scenarios are the rows of the table.
func scenarios() ([]scenario, error) {
	id, err := newIdentity(site{}.host(0))
	if err != nil {
		return nil, err
	}
	secure := oneUpstream(1)
	secure.tls = id
	return []scenario{
		{"", "control: static nginx against a copy of itself", oneUpstream(1), static, static, requests},
		{"static_1", "headgate, 1 host", oneUpstream(1), static, headgate, requests},
		{"metrics_1", "headgate, 1 host, metrics and passive health on (the packaged default)", oneUpstream(1), static, headgatePackaged, requests},
		{"haproxy_1", "HAProxy, 1 host", oneUpstream(1), static, haproxy, requests},
		{"static_1000", "headgate, 1,000 hosts", oneUpstream(1000), static, headgate, requests},
		{"static_10000", "headgate, 10,000 hosts", oneUpstream(10000), static, headgate, requests},
		{"upstreams_250", "headgate, 1,000 endpoints in 250 upstreams", site{hosts: 250, upstreams: 250, peers: 4}, static, headgate, requests},
		{"tls_keepalive", "headgate, https over kept connections", secure, static, headgate, requests},
		{"http2", "headgate, HTTP/2 over kept connections", secure, static, headgate, http2Requests},
		{"tls_handshake", "headgate, TLS handshakes", secure, static, headgate, handshakes},
	}, nil
}

// scenarios are those that the plan chooses from.
func (p plan) scenarios() ([]scenario, error) {
	if p.gateway {
		return gatewayScenarios(), nil
	}
	if p.features {
		return featureScenarios()
	}
	list, err := scenarios()
	return append(list, optionalScenarios()...), err
}

// includes reports whether a scenario is wanted and can run.
func (p plan) includes(s scenario) bool {
	if program, optional := s.optional(); optional && !installed(program) {
		return false
	}
	return p.only == "" || slices.Contains(strings.Split(p.only, ","), s.key)
}

// setUp starts both sides of every scenario.
func setUp(ctx context.Context, s *stage.Stage, p plan) ([]*match, error) {
	list, err := p.scenarios()
	if err != nil {
		return nil, err
	}
	core, _, err := stage.Cores()
	if err != nil {
		return nil, err
	}
	var matches []*match
	for i, sc := range list {
		if !p.includes(sc) {
			continue
		}
		m := &match{scenario: sc, stage: s, core: core}
		for j, start := range []func(context.Context, *stage.Stage, side) (worker, error){sc.base, sc.candidate} {
			m.sides[j] = side{
				name: fmt.Sprintf("%d%c", i, "bc"[j]), site: sc.site, plan: p,
				address: fmt.Sprintf("127.0.0.1:%d", firstPort+2*i+j),
			}
			if m.workers[j], err = start(ctx, s, m.sides[j]); err != nil {
				return nil, fmt.Errorf("%s: %w", sc.what, err)
			}
		}
		matches = append(matches, m)
		if p.features {
			continue // the sides are meant to differ
		}
		if err := equal(ctx, m); err != nil {
			return nil, fmt.Errorf("%s: %w", sc.what, err)
		}
	}
	if len(matches) == 0 {
		return nil, fmt.Errorf("no scenario is called %q, or its program is not on the PATH", p.only)
	}
	return matches, nil
}
