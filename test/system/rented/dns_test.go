package rented

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/product"
	"headgate/vip/fitness"
)

const (
	faultBudget, drainBudget = 45 * time.Second, 15 * time.Second
	// longerThanSettling is long enough for headgate to act on a wrong verdict.
	longerThanSettling = fitness.SettleTime + 4*time.Second

	ingressPath = "/apis/networking.k8s.io/v1/namespaces/shop/ingresses/web"
	gatewayPath = "/apis/gateway.networking.k8s.io/v1/namespaces/shop/gateways/web"
)

func serviceNamed(name string) string { return "/api/v1/namespaces/shop/services/" + name }

// published returns the sorted addresses in the status of an Ingress, a Service or a Gateway.
func (l *lab) published(t *testing.T, path string) (addresses []string) {
	text, err := l.api.Client.CoreV1().RESTClient().Get().AbsPath(path).DoRaw(t.Context())
	product.Must(t, err)
	var object struct {
		Status struct {
			LoadBalancer struct{ Ingress []struct{ IP string } }
			Addresses    []struct{ Value string }
		}
	}
	product.Must(t, json.Unmarshal(text, &object))
	for _, entry := range object.Status.LoadBalancer.Ingress {
		addresses = append(addresses, entry.IP)
	}
	for _, entry := range object.Status.Addresses {
		addresses = append(addresses, entry.Value)
	}
	slices.Sort(addresses)
	return addresses
}

func (l *lab) expectStatus(t *testing.T, path string, servers ...*server) error {
	var want []string
	for _, s := range servers {
		want = append(want, s.public)
	}
	slices.Sort(want)
	if got := l.published(t, path); !slices.Equal(got, want) {
		return fmt.Errorf("%s has the addresses %v, want %v", path, got, want)
	}
	return nil
}

// expectOnly checks that all three kinds of status name exactly these servers, and that these pass the health check.
func (l *lab) expectOnly(t *testing.T, servers ...*server) error {
	var errs []error
	for _, path := range []string{ingressPath, gatewayPath, serviceNamed("game")} {
		errs = append(errs, l.expectStatus(t, path, servers...))
	}
	for _, s := range servers {
		errs = append(errs, l.expectHealth(t, s, http.StatusOK))
	}
	return errors.Join(errs...)
}

func (l *lab) expectHealth(t *testing.T, s *server, status int) error {
	if err := l.get(t, s.public, "http://any.example.com/.headgate/health").Expect(status); err != nil {
		return fmt.Errorf("the health path of %s: %w", s.Name, err)
	}
	return nil
}

// awaitWithdrawal waits until only one server is published, and checks the time since began.
func (l *lab) awaitWithdrawal(t *testing.T, remaining *server, began time.Time, budget time.Duration) {
	t.Helper()
	await(t, func() error { return l.expectOnly(t, remaining) })
	took := time.Since(began)
	t.Logf("only %s is published after %.1f s", remaining.Name, took.Seconds())
	if took > budget {
		t.Errorf("want at most %s", budget)
	}
}

// roles returns the server that holds the Lease for writing statuses, and the other one.
func (l *lab) roles(t *testing.T) (holder, follower *server) {
	await(t, func() error {
		leases, err := l.api.Client.CoordinationV1().Leases("headgate-system").List(t.Context(), metav1.ListOptions{})
		if err != nil {
			return err
		}
		for _, lease := range leases.Items {
			for i, s := range l.servers() {
				if name := lease.Spec.HolderIdentity; name != nil && strings.HasPrefix(*name, s.Name) {
					holder, follower = s, l.servers()[1-i]
					return nil
				}
			}
		}
		return errors.New("no server holds a Lease")
	})
	return holder, follower
}

func (l *lab) testDrain(t *testing.T) {
	holder, follower := l.roles(t)
	began := time.Now()
	t.Cleanup(func() { follower.run(t, "headgate undrain") })
	if output := follower.run(t, "headgate drain"); !strings.Contains(output, "DNS caches") {
		t.Errorf("drain does not mention DNS caches:\n%s", output)
	}
	l.awaitWithdrawal(t, holder, began, drainBudget)
	await(t, func() error { return l.expectHealth(t, follower, http.StatusServiceUnavailable) })
	product.Must(t, l.get(t, follower.public, "http://any.example.com/healthz").Expect(http.StatusOK))
	product.Must(t, l.get(t, follower.public, "http://single.example.com/").Expect(http.StatusOK))
}

func (l *lab) testLostTunnel(t *testing.T) {
	holder, follower := l.roles(t)
	began := time.Now()
	l.cut(t, holder, "home")
	l.awaitWithdrawal(t, follower, began, faultBudget)
	await(t, func() error { return l.expectHealth(t, holder, http.StatusServiceUnavailable) })
	t.Logf("the health path of %s fails after at most %.1f s", holder.Name, time.Since(began).Seconds())
	advice := holder.awaitOutput(t, "headgate reach", "check the tunnel wg0")
	if strings.Contains(advice, "remove") {
		t.Errorf("reach advises removing a route that has worked:\n%s", advice)
	}
}

// The server then hears neither the cluster nor its partner, while clients still reach it.
func (l *lab) testLostWireGuard(t *testing.T) {
	holder, follower := l.roles(t)
	began := time.Now()
	holder.blockWireGuard(t)
	l.awaitWithdrawal(t, follower, began, faultBudget)
	await(t, func() error { return l.expectHealth(t, holder, http.StatusServiceUnavailable) })
	took := time.Since(began)
	t.Logf("the health path of %s fails after at most %.1f s", holder.Name, took.Seconds())
	if took > faultBudget {
		t.Errorf("want at most %s", faultBudget)
	}

	// Neither process has heard of the other host after this, as after a reboot without the tunnel.
	for _, s := range l.servers() {
		s.run(t, "systemctl restart headgate-vip")
	}
	hold(t, longerThanSettling+5*time.Second, func() error { return l.expectHealth(t, follower, http.StatusOK) })
	await(t, func() error { return l.expectHealth(t, holder, http.StatusServiceUnavailable) })

	follower.blockWireGuard(t)
	await(t, func() error { return l.expectHealth(t, holder, http.StatusOK) })
	hold(t, longerThanSettling, func() error {
		return errors.Join(l.expectHealth(t, holder, http.StatusOK), l.expectHealth(t, follower, http.StatusOK))
	})
}

func (s *server) blockWireGuard(t *testing.T) {
	s.change(t, `nft -f - <<END
table inet provider {
	chain inbound { type filter hook input priority filter; udp dport 51820 drop; }
	chain outbound { type filter hook postrouting priority filter; udp sport 51820 drop; }
}
END`, "nft delete table inet provider")
}

// The survivor's processes forget the dead host when they restart, and must not publish it again.
func (l *lab) testDeath(t *testing.T) {
	holder, follower := l.roles(t)
	began := time.Now()
	l.cut(t, holder, "home", "client", "ca", follower.Name)
	l.awaitWithdrawal(t, follower, began, faultBudget)

	restarted := make(chan error, 1)
	go func() {
		_, err := follower.try("headgate reload; sleep 2; systemctl restart headgate headgate-vip")
		restarted <- err
	}()
	hold(t, longerThanSettling+5*time.Second, func() error { return l.expectOnly(t, follower) })
	product.Must(t, <-restarted)
}

// Neither server can tell this fault from the other's death. Whichever address remains must serve.
func (l *lab) testSplit(t *testing.T) {
	holder, follower := l.roles(t)
	began := time.Now()
	l.cut(t, holder, follower.Name)
	l.awaitWithdrawal(t, holder, began, faultBudget)
	product.Must(t, l.get(t, holder.public, "http://single.example.com/").Expect(http.StatusOK))
	product.Must(t, l.expectHealth(t, follower, http.StatusOK))
	if advice := holder.awaitOutput(t, "headgate doctor", "if it runs,"); strings.Contains(advice, "headgate version") {
		t.Errorf("doctor blames the releases for a link that is down:\n%s", advice)
	}
}

func (l *lab) testUnknownHostname(t *testing.T) {
	for _, s := range l.servers() {
		s.configure(t, "publish: {hosts: [edge1=198.51.100.10, egde2=192.0.2.20]}", "headgate reload")
	}
	hold(t, longerThanSettling, func() error { return l.expectOnly(t, l.servers()...) })
	l.edge1.awaitOutput(t, "headgate status", "no member has ever had that name")
}
