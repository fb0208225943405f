// Package hostile feeds the product what nobody well-meaning would: strings that look like syntax, files that
// are no manifests, requests that are no HTTP. Each test runs the headgate binary with a real nginx of its own
// and shows that the hostile thing costs nobody but its author. Tests that keep the CPU busy do not run in parallel.
package hostile

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// gateway is one running headgate with its proxy.
type gateway struct {
	*product.Gateway
	t        *testing.T // the case that is running
	backends map[string]*backend
}

// start runs headgate with a small configuration, extra top-level keys in YAML, and variables of its environment.
func start(t *testing.T, extra string, variables ...string) *gateway {
	t.Helper()
	g := &gateway{Gateway: product.NewGateway(t, extra), t: t, backends: map[string]*backend{}}
	g.Env = append(g.Env, variables...)
	g.Start()
	return g
}

// get asks for a path of a host, both written as they are, and gives "status backend".
func (g *gateway) get(host, target string) string {
	a, err := g.exchange(fmt.Sprintf("GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", target, host), "GET")
	if err != nil {
		return err.Error()
	}
	return a.String()
}

// wants compares get with what must come.
func (g *gateway) wants(host, target, want string) {
	g.t.Helper()
	if got := g.get(host, target); got != want {
		g.t.Errorf("GET %s of %s: got %q, want %q", cut(target, 200), host, got, want)
	}
}

// exchange sends bytes on a connection of their own and reads one answer.
func (g *gateway) exchange(raw, method string) (answer, error) {
	conn, err := net.DialTimeout("tcp", g.HTTP, product.WaitTimeout)
	if err != nil {
		return answer{}, err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	if _, err := conn.Write([]byte(raw)); err != nil {
		return answer{}, err
	}
	return readAnswer(bufio.NewReader(conn), method)
}

// told waits for a problem whose origin begins with origin and whose message and field hold all words.
func (g *gateway) told(origin string, words ...string) {
	g.t.Helper()
	g.Await(g.t, fmt.Sprintf("a problem of %s says %q", origin, words), func(s admin.Status) bool {
		return slices.ContainsFunc(s.Problems, func(p admin.Problem) bool {
			text := strings.Join([]string{p.Kind, p.Name, p.Field, p.Reason, p.Message}, " ")
			lacks := func(word string) bool { return !strings.Contains(text, word) }
			return strings.HasPrefix(p.Origin, origin) && !slices.ContainsFunc(words, lacks)
		})
	})
}

func cut(s string, most int) string {
	if len(s) <= most {
		return s
	}
	return s[:most] + fmt.Sprintf("… (%d bytes)", len(s))
}
