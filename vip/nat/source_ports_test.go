package nat

import (
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func portOf(a net.Addr) uint16 { return netip.MustParseAddrPort(a.String()).Port() }

func TestOnlyECMPRandomizesTCPSourcePorts(t *testing.T) {
	const connections = 20
	countKeptPorts := func(spread ...netip.Addr) (kept int) {
		l := newLab(t)
		l.must(l.rules.SetPorts(lowestPort, math.MaxUint16))
		l.apply(Network{Routed: spread, Spread: spread, ReplyPaths: []ReplyPath{{}}})
		for range connections {
			if client, pod := l.connect(80); portOf(client.LocalAddr()) == portOf(pod.RemoteAddr()) {
				kept++
			}
		}
		return kept
	}
	if kept := countKeptPorts(lanAddress(gatewayByte)); kept > connections/4 {
		t.Errorf("with ECMP, %d of %d connections have kept the client's port", kept, connections)
	}
	if kept := countKeptPorts(); kept != connections {
		t.Errorf("with one owner, only %d of %d connections have kept the client's port", kept, connections)
	}
}

// sendFromDevices sends a datagram from the same port of many addresses, and returns the source ports that the pod sees, in order.
func (l *lab) sendFromDevices(devices int, port uint16) (seen []uint16) {
	mustRun(l.T, l.client, "ip link set lo up; ip route add local 10.9.0.0/16 dev lo")
	mustRun(l.T, l.edge, "ip route add 10.9.0.0/16 via "+lanAddress(clientByte).String())
	var pod *net.UDPConn
	l.must(l.pod.Do(func() (err error) { pod, err = net.ListenUDP("udp", &net.UDPAddr{Port: 80}); return err }))
	defer pod.Close()
	service := net.UDPAddrFromAddrPort(netip.AddrPortFrom(lanAddress(gatewayByte), 80))
	for i := range devices {
		from := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 9, byte(i / 250), byte(i%250 + 1)}), port)
		var device *net.UDPConn
		l.must(l.client.Do(func() (err error) {
			device, err = net.DialUDP("udp", net.UDPAddrFromAddrPort(from), service)
			return err
		}))
		_, err := device.Write([]byte("x"))
		l.must(errors.Join(err, device.Close(), pod.SetReadDeadline(time.Now().Add(5*time.Second))))
		_, sender, err := pod.ReadFromUDPAddrPort(make([]byte, 1))
		if err != nil {
			l.Fatalf("the pod hears only %d of %d devices: %v", i, devices, err)
		}
		seen = append(seen, sender.Port())
	}
	return seen
}

func TestPrivilegedSourcePortsDoNotLimitUDPClients(t *testing.T) {
	const devices, syslog = 1000, 514
	vip := []netip.Addr{lanAddress(gatewayByte)}
	for name, network := range map[string]Network{
		"from the VIP":                   {ReplyPaths: []ReplyPath{{}}},
		"from the host":                  {},
		"with ECMP, before it has ports": {Routed: vip, Spread: vip, ReplyPaths: []ReplyPath{{}}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			l.apply(network)
			if seen := l.sendFromDevices(devices, syslog); seen[0] != syslog {
				t.Errorf("the first device has got port %d, although its own was free", seen[0])
			}
		})
	}
}

// Servers such as NFS trust a privileged port.
func TestAnUnprivilegedClientNeverGetsAPrivilegedPort(t *testing.T) {
	for _, network := range []Network{{ReplyPaths: []ReplyPath{{}}}, {}} {
		l := newLab(t)
		l.apply(network)
		if seen := l.sendFromDevices(1000, 1024); seen[0] != 1024 || slices.Min(seen) < 1024 {
			t.Errorf("the first port is %d, and the lowest is %d", seen[0], slices.Min(seen))
		}
	}
}
