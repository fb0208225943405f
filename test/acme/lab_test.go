// Package acme_test has edge hosts order certificates from pebble, with Knot as the name server. Each test has an Ethernet of its own,
// on which the test process is the CA, the name server, the backend and the clients.
package acme_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/sync/acme"
	"headgate/sync/answers/certificates"
	"headgate/sync/api"
	"headgate/sync/api/admin"
	"headgate/sync/gossip"
	"headgate/test/cluster/harness"
	"headgate/test/netns"
	"headgate/test/pebble"
	"headgate/test/product"
)

func TestMain(m *testing.M) {
	pebble.Hurry()
	harness.Main(m, product.Headgate)
}

// The last bytes of addresses. Only the backend listens at nowhere.
const ours, nowhere, firstHost, vip = 1, 2, 11, 100

var labs atomic.Uint32

type lab struct {
	t       *testing.T
	number  byte
	dir     string
	lan     *netns.LAN
	ca      *authority
	backend string // the manifests of the Service app
	hosts   []*host
}

func newLab(t *testing.T, lifetime time.Duration) *lab {
	t.Helper()
	t.Parallel()
	l := &lab{t: t, number: byte(labs.Add(1)), dir: product.PublicDir(t), lan: netns.NewLAN(t)}
	end, name := netns.New(t), fmt.Sprint("lab", l.number)
	l.lan.Join(t, end, name)
	here, err := os.Open("/proc/thread-self/ns/net") // the main thread may be in another one
	product.Must(t, err)
	product.Must(t, errors.Join(end.Netlink().LinkSetNsFd(end.Link(t, name), int(here.Fd())), here.Close()))
	link, err := netlink.LinkByName(name)
	product.Must(t, err)
	for _, last := range []byte{ours, nowhere} {
		product.Must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: l.address(last).AsSlice(), Mask: net.CIDRMask(24, 32)}}))
	}
	product.Must(t, netlink.LinkSetUp(link))
	l.startKnot()
	l.ca = startAuthority(l, lifetime)
	backend := l.listen(nowhere)
	go func() {
		_ = http.Serve(backend, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "app") }))
	}()
	l.backend = product.Class("edge") + product.Service{Name: "app"}.At(backend.Addr().String())
	product.Must(t, os.WriteFile(l.path("gossip.key"), []byte(gossip.NewSecret().Reveal()+"\n"), 0o600))
	return l
}

func (l *lab) address(last byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 77, l.number, last}) }

func (l *lab) path(name string) string { return filepath.Join(l.dir, name) }

func (l *lab) listen(last byte) net.Listener {
	listener, err := net.Listen("tcp", l.address(last).String()+":0")
	product.Must(l.t, err)
	l.t.Cleanup(func() { _ = listener.Close() })
	return listener
}

// host is an edge host in a namespace of its own.
type host struct {
	*product.Gateway
	t       *testing.T
	name    string
	address netip.Addr
	network *netns.Namespace
}

// startHosts starts a group that shares the VIP, or one host that has that address. settings end with the block acme.
func (l *lab) startHosts(count int, settings string) []*host {
	var members []string
	for i := range count {
		members = append(members, l.address(firstHost+byte(i)).String())
	}
	for i := range count {
		h := &host{t: l.t, name: string(rune('a' + i)), address: l.address(firstHost + byte(i)), network: netns.New(l.t)}
		group := fmt.Sprintf("vip: {interface: eth0, addresses: [%s], nopreempt: true, heartbeat: 200ms, misses: 15, proxyTimeout: 5s}\n"+
			"gossip: {host: %s, listen: \"%s:7946\", members: [%s], keyFile: %s}\n", l.address(vip), h.name, h.address, strings.Join(members, ", "), l.path("gossip.key"))
		if count == 1 {
			h.address, group = l.address(vip), ""
		}
		l.lan.Join(l.t, h.network, "eth0", netip.PrefixFrom(h.address, 24))
		h.Gateway = product.NewGateway(l.t, fmt.Sprintf(`listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
proxy: {mode: managed, stopWithDaemon: %t, workerProcesses: 1}
reach: {mode: pod}
dns: {servers: ["%s:53"]}
%s%s
  ca: %s
  caFile: %s`, count == 1, l.address(ours), group, strings.TrimSpace(settings), l.ca.directory, l.path("ca.pem")))
		if count > 1 {
			l.t.Cleanup(h.stopProxy)
		}
		h.start()
		if count > 1 {
			product.RunWith(l.t, h.network.Start, h.Command("vip", "run"), l.t.TempDir())
		}
		l.hosts = append(l.hosts, h)
	}
	return l.hosts
}

func (h *host) start() {
	cmd := h.Command("run")
	cmd.Stdout, cmd.Stderr = h.Log, h.Log
	product.Must(h.t, h.network.Start(cmd))
	h.Cmd = cmd
	h.Await(h.t, "the daemon is ready", func(s admin.Status) bool { return s.Ready })
}

// stopProxy ends what the daemon leaves running, so that its restarts fail no request.
func (h *host) stopProxy() {
	h.Stop()
	if pid, err := strconv.Atoi(strings.TrimSpace(product.Read(h.t, filepath.Join(h.RuntimeDir, "nginx.pid")))); err == nil {
		_ = syscall.Kill(pid, syscall.SIGTERM)
	}
}

func (l *lab) apply(manifests ...string) {
	for _, h := range l.hosts {
		h.Write("case.yaml", append(manifests, l.backend)...)
	}
}

const asks = `headgate.io/acme: "true"`

// ingress takes more metadata after the name, as in "shop, namespace: team".
func ingress(name, annotations string, hosts ...string) string {
	var rules []string
	for _, host := range hosts {
		rules = append(rules, fmt.Sprintf("{host: %q, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}", host))
	}
	return fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: %s, annotations: {%s}}\nspec: {ingressClassName: edge, rules: [%s]}\n",
		name, annotations, strings.Join(rules, ", "))
}

// get sends a request to an address over a new connection, and returns "STATUS BODY". A certificate must be the CA's and valid for the
// name. Its end is not judged: a busy machine may outlast it.
func (l *lab) get(at netip.Addr, url string) (answer string, served *x509.Certificate, err error) {
	request, _ := http.NewRequest(http.MethodGet, url, nil)
	verify := func(s tls.ConnectionState) error {
		served = s.PeerCertificates[0]
		options := x509.VerifyOptions{DNSName: request.URL.Hostname(), Roots: l.ca.Roots, Intermediates: x509.NewCertPool(), CurrentTime: served.NotBefore}
		for _, c := range s.PeerCertificates[1:] {
			options.Intermediates.AddCert(c)
		}
		_, err := served.Verify(options)
		return err
	}
	transport := &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true, VerifyConnection: verify}, ResponseHeaderTimeout: time.Minute,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return (&net.Dialer{Timeout: time.Minute}).DialContext(ctx, "tcp", net.JoinHostPort(at.String(), port))
		},
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return "", nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(body)), served, err
}

func (l *lab) answers(at netip.Addr, url, want string) {
	l.t.Helper()
	product.Eventually(l.t, func() error {
		got, _, err := l.get(at, url)
		if err == nil && !strings.HasPrefix(got, want) {
			err = fmt.Errorf("%s answers %.80q, want %q", url, got, want)
		}
		return err
	})
}

// served waits until the hosts, or else all, serve a name with one certificate that is not old.
func (l *lab) served(name string, old *x509.Certificate, hosts ...*host) (same *x509.Certificate) {
	l.t.Helper()
	if len(hosts) == 0 {
		hosts = l.hosts
	}
	product.Eventually(l.t, func() error {
		same = nil
		for _, h := range hosts {
			_, got, err := l.get(h.address, "https://"+name+"/")
			switch {
			case err != nil:
				return fmt.Errorf("%s on %s: %w\n%s", name, h.name, err, h.Output("certificates"))
			case got.Equal(old) || same != nil && !got.Equal(same):
				return fmt.Errorf("%s on %s: it is not the new certificate", name, h.name)
			}
			same = got
		}
		return nil
	})
	return same
}

// managed is what headgate certificates says about the names of ACME.
func (h *host) managed() map[string]acme.Managed {
	var page api.Page[certificates.Certificate]
	out, err := h.Command("certificates", "-o", "json").Output()
	product.Must(h.t, errors.Join(err, json.Unmarshal(out, &page)))
	byName := map[string]acme.Managed{}
	for _, c := range page.Items {
		if c.ACME != nil {
			byName[c.ACME.Name] = *c.ACME
		}
	}
	return byName
}

// tells waits for a problem that has all the texts.
func (h *host) tells(texts ...string) {
	h.t.Helper()
	h.Await(h.t, fmt.Sprintf("a problem with %q", texts), func(s admin.Status) bool {
		return slices.ContainsFunc(s.Problems, func(p admin.Problem) bool {
			return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(p.Reason+" "+p.Line()+p.Message, text) })
		})
	})
}

func (h *host) run(args ...string) {
	h.t.Helper()
	if out, err := h.Command(args...).CombinedOutput(); err != nil {
		h.t.Fatalf("%s: %v\n%s", args, err, out)
	}
}
