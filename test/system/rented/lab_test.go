// Package rented follows docs/start/rented-servers.md, and then tests the result under faults.
//
// WireGuard, the API server, the CA, headgate and nginx are real. The nodes emulate flannel's VXLAN, and have no kube-proxy.
//
//	client 203.0.113.50 ──────────────┐             ┌─ 15 ms ─ home (NAT) ─ 192.168.1.0/24 ─┬─ node1 .11, pod 10.42.1.2, API server
//	edge1 198.51.100.10 ──────────────┼─ internet ──┤                                       ├─ node2 .12, pod 10.42.2.2
//	edge2 192.0.2.20 (1:1 NAT) ─ 5 ms ┘             └─ the test process: CA and DNS         └─ workstation .50
//
// The client also shares the management network 10.10.0.0/24 with edge1.
package rented

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

const (
	clientIP     = "203.0.113.50"
	testProcess  = "203.0.114.2"
	managementIP = "10.10.0.1" // of edge1
	caName       = "acme-v02.api.letsencrypt.org"

	homeDelay, edge2Delay = 15 * time.Millisecond, 5 * time.Millisecond // in each direction
)

type lab struct {
	dir string
	env []string // of all machines

	internet, home, workstation *machine
	edge1, edge2                *server
	nodes                       []*machine
	client                      *labhost.Host
	homeLine, edge2Line         *line

	api   *apiserver.Cluster
	roots *x509.CertPool // of the certificates that the CA issues
}

type server struct {
	*machine
	public, inTunnel string
}

func (l *lab) servers() []*server { return []*server{l.edge1, l.edge2} }

func newLab(t *testing.T) *lab {
	l := &lab{dir: product.PublicDir(t)}
	stubs, err := filepath.Abs("testdata/bin")
	product.Must(t, err)
	mounts, err := os.Readlink("/proc/self/ns/mnt")
	product.Must(t, err)
	// There is no systemd to run the proxy, and other tests share the CPU.
	l.env = append(product.ProxyVariables(), "LAB="+l.dir, "TEST_MOUNTS="+mounts, "PATH="+l.dir+"/bin:"+stubs+":"+os.Getenv("PATH"),
		"HEADGATE_PROXY_MODE=managed", "HEADGATE_PROXY_WORKERPROCESSES=4", "HEADGATE_VIP_REALTIME=false")
	lock, err := os.Create(l.dir + "/lock")
	product.Must(t, err)
	t.Cleanup(func() { _ = lock.Close() })
	product.Must(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	product.Must(t, os.Mkdir(l.dir+"/bin", 0o755))
	product.Must(t, os.Symlink(product.Binary(), l.dir+"/bin/headgate"))
	product.Replace(t, l.dir+"/hosts", testProcess+" "+caName+"\n")
	authority := testcert.Issue(nil, "Test CA")
	product.Replace(t, l.dir+"/authorities.pem", string(testcert.CertificatePEM(authority)))

	l.buildInternet(t)
	l.buildHome(t)
	l.startCA(t, authority)
	l.startCluster(t)
	return l
}

func (l *lab) buildInternet(t *testing.T) {
	l.internet, l.home, l.client = l.boot(t, labhost.New(t, "internet")), l.boot(t, labhost.New(t, "home")), labhost.New(t, "client")
	l.edge1 = &server{machine: l.boot(t, labhost.NewEdge(t, "edge1")), public: "198.51.100.10", inTunnel: "10.99.0.1"}
	l.edge2 = &server{machine: l.boot(t, labhost.NewEdge(t, "edge2")), public: "192.0.2.20", inTunnel: "10.99.0.2"}
	connect(t, l.internet.Host, "client", l.client, "eth0")
	connect(t, l.internet.Host, "edge1", l.edge1.Host, "eth0")
	connect(t, l.edge1.Host, "eth1", l.client, "eth1")
	l.homeLine, l.edge2Line = l.newLine(t, l.home, homeDelay), l.newLine(t, l.edge2.machine, edge2Delay)
	for host, address := range map[*labhost.Host]string{
		l.client: clientIP, l.edge1.Host: l.edge1.public, l.edge2.Host: "172.31.0.5", l.home.Host: "100.70.0.2",
	} {
		l.internet.run(t, fmt.Sprintf("ip address add %s/24 dev %s", addAddress(t, host, address), host.Name))
	}
	l.edge1.run(t, "ip address add "+managementIP+"/24 dev eth1")
	shell(t, l.client, "ip address add 10.10.0.2/24 dev eth1")

	output, err := exec.CommandContext(t.Context(), "sh", "-ec", fmt.Sprintf(`ip link add eth0 up type veth peer name ca netns %d
		ip address add %s/24 dev eth0; ip route add default via 203.0.114.1`, l.internet.pid, testProcess)).CombinedOutput()
	if err != nil {
		t.Fatalf("connect the test process: %v: %s", err, output)
	}
	l.internet.run(t, `sysctl -qw net.ipv4.ip_forward=1
		ip link set ca up; ip address add 203.0.114.1/24 dev ca; ip route add blackhole default
		nft -f - <<END
table ip internet {
	counter private {}
	set cut { type ifname . ifname; }
	chain watch { type filter hook prerouting priority raw; ip daddr { 10.0.0.0/8, 192.168.0.0/16 } counter name private; }
	chain pass { type filter hook forward priority filter; iifname . oifname @cut drop; }
	chain inbound { type nat hook prerouting priority dstnat; ip daddr 192.0.2.20 dnat to 172.31.0.5; }
	chain outbound { type nat hook postrouting priority srcnat; ip saddr 172.31.0.5 snat to 192.0.2.20; }
}
END`)
}

func (l *lab) buildHome(t *testing.T) {
	lan := netns.NewLAN(t)
	lan.Join(t, l.home.Namespace, "lan")
	l.home.run(t, `sysctl -qw net.ipv4.ip_forward=1; ip address add 192.168.1.1/24 dev lan
		nft -f - <<END
table ip home {
	chain pass { type filter hook forward priority filter; iifname eth0 ct state new drop; }
	chain local { type filter hook input priority filter; iifname eth0 ct state new drop; }
	chain outbound { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }
}
END`)
	join := func(name, address string) *machine {
		m := l.boot(t, labhost.New(t, name))
		lan.Join(t, m.Namespace, "eth0")
		addAddress(t, m.Host, address)
		return m
	}
	l.nodes = []*machine{join("node1", "192.168.1.11"), join("node2", "192.168.1.12")}
	l.workstation = join("workstation", "192.168.1.50")
}

// startCA runs Pebble under Let's Encrypt's hostname. DNS leads only to edge2, so the host that orders a certificate need not be the one
// that is asked for the challenge.
func (l *lab) startCA(t *testing.T, authority *tls.Certificate) {
	const nameServer, defaultLifetime = testProcess + ":53", 0
	pebble.DisableDelays()
	pebble.ServeNames(t, nameServer, l.edge2.public)
	ca := pebble.New(nameServer, defaultLifetime)
	l.roots = ca.Roots
	listener, err := tls.Listen("tcp", testProcess+":443",
		&tls.Config{Certificates: []tls.Certificate{*testcert.Issue(authority, caName, caName)}})
	product.Must(t, err)
	serveHTTP(t, listener, &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Path = strings.Replace(r.URL.Path, "/directory", "/dir", 1)
		ca.Handler.ServeHTTP(w, r)
	})})
}

func serveHTTP(t *testing.T, listener net.Listener, s *http.Server) {
	go func() { _ = s.Serve(listener) }()
	t.Cleanup(func() { _ = s.Close() })
}

func shell(t *testing.T, host *labhost.Host, script string) {
	t.Helper()
	_, err := host.Exec("sh", "-ec", script)
	product.Must(t, err)
}

func connect(t *testing.T, a *labhost.Host, aInterface string, b *labhost.Host, bInterface string) {
	netns.Veth(t, netns.End{Namespace: a.Namespace, Interface: aInterface}, netns.End{Namespace: b.Namespace, Interface: bInterface})
}

// addAddress puts eth0 into a /24, and routes everything through the first address of that network.
func addAddress(t *testing.T, host *labhost.Host, address string) (router string) {
	router = address[:strings.LastIndex(address, ".")] + ".1"
	shell(t, host, fmt.Sprintf("ip address add %s/24 dev eth0; ip route add default via %s", address, router))
	return router
}

// line is a machine's link to the internet, with a delay.
type line struct {
	wire      *netns.Switch
	near, far netns.End
	usual     netns.Fault
}

func (l *lab) newLine(t *testing.T, m *machine, delay time.Duration) *line {
	n := &line{
		wire: netns.NewSwitch(t, 1), usual: netns.Fault{Delay: delay},
		near: netns.End{Namespace: m.Namespace, Interface: "eth0"}, far: netns.End{Namespace: l.internet.Namespace, Interface: m.Name},
	}
	for _, end := range []netns.End{n.near, n.far} {
		n.wire.Join(t, end.Namespace, end.Interface)
	}
	n.set(n.usual)
	return n
}

func (n *line) set(fault netns.Fault) {
	n.wire.Set(n.near, n.far, fault)
	n.wire.Set(n.far, n.near, fault)
}

// disturb applies a fault to both directions until the test ends.
func (n *line) disturb(t *testing.T, fault netns.Fault) {
	n.set(fault)
	t.Cleanup(func() { n.set(n.usual) })
}

// cut makes the internet drop all packets between a server and the named machines until the test ends.
func (l *lab) cut(t *testing.T, s *server, from ...string) {
	var pairs []string
	for _, other := range from {
		pairs = append(pairs, s.Name+" . "+other, other+" . "+s.Name)
	}
	l.internet.change(t, "nft 'add element ip internet cut { "+strings.Join(pairs, ", ")+" }'", "nft flush set ip internet cut")
}
