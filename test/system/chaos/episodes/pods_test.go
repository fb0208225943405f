package episodes

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

const (
	podNetwork4 = "10.2.0.0/24"
	podNetwork6 = "2001:db8:2::/64"
	podTLSName  = "pod.test"
	// retiredMark follows the name of the application in the answer of a pod that its Service no longer lists.
	retiredMark = " (retired)"
)

// pods answers with the name of an application, such as "a/shop", on the addresses of that application's pods. A pod is known by the last
// byte of its addresses. A retired pod answers until the episode ends, because a stale host may still use it.
type pods struct {
	t    *testing.T
	node *netns.Namespace
	ca   *tls.Certificate
	// hasUDPSocket marks the pods that have ever existed. A socket on the wildcard address would answer from the node's address.
	hasUDPSocket [256]bool

	mu      sync.Mutex // guards the fields below
	apps    map[byte]string
	retired map[byte]bool
}

func podAddresses(pod byte) []netip.Addr {
	return []netip.Addr{netip.AddrFrom4([4]byte{10, 2, 0, pod}), netip.MustParseAddr(fmt.Sprintf("2001:db8:2::%x", pod))}
}

func startPods(t *testing.T, node *netns.Namespace) *pods {
	p := &pods{t: t, node: node, ca: testcert.Issue(nil, "pods"), apps: map[byte]string{}, retired: map[byte]bool{}}
	shell(t, node, "ip route add local %s dev lo; ip route add local %s dev lo", podNetwork4, podNetwork6)
	node.Sysctl(t, "net/ipv6/ip_nonlocal_bind", "1") // Otherwise IPv6 cannot answer from the address of a local route.
	serve(t, node, ":8080", p, nil)
	serve(t, node, ":8443", p, testcert.Issue(p.ca, podTLSName, podTLSName))
	return p
}

func (p *pods) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ip := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr).IP
	if answer := p.answerOf(ip[len(ip)-1]); isUnclosed(r.URL.Path) {
		answerAndAbandon(w, r.URL.Path, answer)
	} else {
		_, _ = io.WriteString(w, answer)
	}
}

func (p *pods) serveUDP(pod byte) {
	for _, ip := range podAddresses(pod) {
		var socket *net.UDPConn
		product.Must(p.t, p.node.Do(func() (err error) {
			socket, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 8080)))
			return err
		}))
		p.t.Cleanup(func() { _ = socket.Close() })
		go func() {
			tag := make([]byte, udpTagBytes)
			for {
				_, client, err := socket.ReadFromUDPAddrPort(tag)
				if err != nil {
					return
				}
				_, _ = socket.WriteToUDPAddrPort(append(tag, p.answerOf(pod)...), client) // The client notices a loss.
			}
		}()
	}
}

func (p *pods) answerOf(pod byte) string {
	p.mu.Lock()
	app, isRetired := p.apps[pod], p.retired[pod]
	p.mu.Unlock()
	if isRetired {
		app += retiredMark
	}
	if app == "" {
		app = "a pod that does not exist"
	}
	return app
}

// replace retires the pods of an application, and starts count new ones on the lowest free addresses.
func (p *pods) replace(app string, count int) (started []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for pod, owner := range p.apps {
		if owner == app {
			p.retired[pod] = true
		}
	}
	for pod := byte(2); len(started) < count; pod++ {
		if p.apps[pod] == "" {
			p.apps[pod] = app
			started = append(started, pod)
			if !p.hasUDPSocket[pod] {
				p.hasUDPSocket[pod] = true
				p.serveUDP(pod)
			}
		}
	}
	return started
}

func (p *pods) freeRetired() {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.apps, func(pod byte, _ string) bool { return p.retired[pod] })
	clear(p.retired)
}
