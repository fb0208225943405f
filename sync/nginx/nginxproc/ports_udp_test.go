package nginxproc

import (
	"math"
	"net/netip"
	"strings"
	"testing"
)

func TestUDPSocketOfTheKernelIsAConflict(t *testing.T) {
	const inodeOfNoProcess, removedCgroup, proxyUser = math.MaxUint32, math.MaxUint64, 995
	proxy := New(Config{Unit: "headgate-proxy.service"})
	socket := listeningSocket{address: netip.MustParseAddrPort("0.0.0.0:51820"), udp: true, inode: inodeOfNoProcess, cgroup: removedCgroup}
	if holder := proxy.otherUDPHolder(socket); holder == nil || !strings.Contains(holder.String(), "kernel") {
		t.Errorf("the holder of WireGuard's socket is %v, want the kernel", holder)
	}
	socket.uid = proxyUser
	if holder := proxy.otherUDPHolder(socket); holder != nil {
		t.Errorf("a socket that may belong to a hidden nginx is reported as taken by %v", holder)
	}
}
