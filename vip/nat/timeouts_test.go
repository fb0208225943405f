package nat

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
)

const timeoutSysctl = "net/netfilter/nf_conntrack_tcp_timeout_"

func (l *lab) entryOf(client net.Conn) (conntrack.Flow, bool) {
	return l.table.Find(conntrack.Key{
		Protocol: unix.IPPROTO_TCP, Client: netip.MustParseAddrPort(client.LocalAddr().String()),
		Service: netip.MustParseAddrPort(client.RemoteAddr().String()),
	})
}

func (l *lab) halfClose(port uint16) (client, server *net.TCPConn) {
	client, server = l.connect(port)
	l.must(client.CloseWrite())
	_, err := io.ReadAll(server)
	l.must(err)
	netns.Eventually(l.T, 10*time.Second, "the FIN is acknowledged", func() bool {
		const closeWait = 5
		entry, _ := l.entryOf(client)
		return entry.State == closeWait
	})
	return client, server
}

func TestAHalfClosedConnectionGetsItsLateAnswer(t *testing.T) {
	l := newLab(t)
	l.edge.Sysctl(t, timeoutSysctl+"close_wait", "2")
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	client, pod := l.halfClose(80)
	l.rules.tables[0].close() // The table is written again, as after a restart.
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	_, err := pod.Write([]byte("early "))
	l.must(err)

	toHost, _ := l.halfClose(81)
	netns.Eventually(t, 10*time.Second, "a connection to the host itself expires as the sysctl says", func() bool {
		_, found := l.entryOf(toHost)
		return !found
	})
	_, err = pod.Write([]byte("late"))
	l.must(err)
	l.must(pod.Close())
	l.must(client.SetReadDeadline(time.Now().Add(10 * time.Second)))
	if answer, err := io.ReadAll(client); string(answer) != "early late" || err != nil {
		t.Errorf("the client got %q, %v", answer, err)
	}
}

func TestTheOtherTimeoutsFollowTheSysctls(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	l := newLab(t)
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	settingsChanged := func() (changed bool) {
		l.must(l.edge.Do(func() error { changed = l.rules.SettingsChanged(); return nil }))
		return changed
	}
	l.edge.Sysctl(t, timeoutSysctl+"time_wait", "20")
	if !settingsChanged() {
		t.Fatal("the new sysctl is not noticed")
	}
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	if settingsChanged() {
		t.Error("the settings still count as changed")
	}
	if rules := mustRun(t, l.edge, "nft list table ip "+TableName); strings.Count(rules, "ct timeout tcp_") != 1 {
		t.Errorf("want one timeout object in:\n%s", rules)
	}
	client, pod := l.connect(80)
	const fourDays = 4 * 24 * 60 * 60
	if entry, _ := l.entryOf(client); entry.TimeoutSeconds < fourDays {
		t.Errorf("an idle connection expires after %d s, and not after the kernel's five days", entry.TimeoutSeconds)
	}
	l.must(closeInTurn(client, pod))
	netns.Eventually(t, 10*time.Second, "the connection has the sysctl's TIME_WAIT", func() bool {
		entry, _ := l.entryOf(client)
		return entry.State == conntrack.TimeWait && entry.TimeoutSeconds <= 20
	})
}
