package acme_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/sync/component/acme"
	"headgate/sync/config"
	"headgate/test/product"
)

type noObjects struct{}

func (noObjects) Changed() <-chan struct{}             { return nil }
func (noObjects) Snapshot() (*snapshot.Snapshot, bool) { return &snapshot.Snapshot{}, true }

// TestAClockThatJumps runs the manager inside the test, because the wall clock belongs to the whole machine.
func TestAClockThatJumps(t *testing.T) {
	l := newLab(t, 0)
	server := netip.AddrPortFrom(l.Address(ours), 53)
	settings := config.ACME{Email: "ops@example.com", CA: l.ca.directory, CAFile: l.Path("ca.pem"), Challenge: config.DNS01, OrdersPerNamespace: 10}
	settings.DNS.RFC2136 = config.RFC2136{Server: server.String(), KeyName: "headgate", KeyFile: l.Path("tsig.key"), Algorithm: "hmac-sha256"}
	var offset atomic.Int64
	m, err := acme.New(acme.Config{
		ACME: settings, Host: "a", UserAgent: "test", Dir: t.TempDir(), Source: noObjects{}, Resolver: []netip.AddrPort{server}, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		SetTokens: func(context.Context, map[string]string) error { return nil },
		Now:       func() time.Time { return time.Now().Add(time.Duration(offset.Load())) },
	})
	product.Must(t, err)
	var running sync.WaitGroup
	running.Go(func() { _ = m.Run(t.Context()) })
	t.Cleanup(running.Wait)
	var wanted []claim.Order
	const decade = 10 * 365 * 24 * time.Hour
	for i, jump := range []time.Duration{0, decade, -decade, 0} {
		offset.Store(int64(jump))
		product.Until(t, "the clock is judged", func() bool { return strings.Contains(strings.Join(m.Faults(), ""), "clock") == (jump != 0) })
		wanted = append(wanted, claim.Order{Name: model.HostName(fmt.Sprintf("n%d.example.com", i))})
		m.Want(slices.Clone(wanted))
		product.Until(t, "all names are valid", func() bool {
			return !slices.ContainsFunc(m.List(), func(d acme.Managed) bool { return d.State != acme.Valid })
		})
		l.hasIssued(len(wanted))
	}
}
