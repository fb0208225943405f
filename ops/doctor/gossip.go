package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/internal/shell"
	"headgate/internal/tcpprobe"
)

// peer is another edge host from the setting gossip.members.
//
// Fields named Cluster hold the name of the group. They have nothing to do with a Kubernetes cluster.
type peer struct {
	name    string // as written in the configuration
	address netip.AddrPort
}

func (p peer) String() string {
	if strings.HasPrefix(p.name, p.address.Addr().String()) {
		return p.name
	}
	return p.name + " (" + p.address.Addr().String() + ")"
}

func (r *checker) checkGossip(ctx context.Context) {
	g := r.Config.Gossip
	if !r.Config.InGroup() {
		r.ok("this host is in no group")
		return
	}
	secret, secretErr := r.currentSecret()
	if secretErr != nil {
		r.fail("%v", secretErr).
			fix("headgate gossip genkey --out " + shell.Quote(g.KeyFile) +
				" on one host, and copy the file to the others (or use headgate join STRING); then run chgrp headgate and chmod 0640 on the file")
	} else {
		r.ok("the gossip secret can be read: key %s", secret.ID())
		r.checkSecretFile(g.KeyFile, "the gossip secret")
	}
	status, statusErr := gossip.FetchStatus(ctx, vipclient.PathsOf(r.Config).Socket)
	if statusErr == nil {
		r.reportMembers(ctx, status)
		return
	}
	r.ok("no VIP process runs on this host: this check contacts the other hosts directly")
	r.checkGossipPorts()
	if secretErr != nil {
		return
	}
	peers, unresolved := r.resolvePeers(ctx)
	for name, err := range unresolved {
		r.fail("%s has no address: %v", name, err).fix("write the address of " + name + " into gossip.members, or its name into /etc/hosts")
	}
	r.contactPeers(ctx, peers, secret)
}

// currentSecret returns the secret in use. The VIP process keeps it in a file of its own, the keyring, which a key rotation updates. The
// configured key file is read only if there is no keyring yet.
func (r *checker) currentSecret() (gossip.Secret, error) {
	secrets, err := r.readKeyring()
	if errors.Is(err, fs.ErrNotExist) {
		secrets, err = gossip.ReadSecretFile(r.Config.Gossip.KeyFile)
	}
	if err != nil {
		return gossip.Secret{}, err
	}
	return secrets[0], nil // The first secret is the active one.
}

// readKeyring reads the keyring with the file permissions of the daemon's user, instead of root's. The reason is that the VIP process can
// write the file. If that process were compromised, it could replace the file with a symlink, and so make root read any other file.
func (r *checker) readKeyring() (secrets []gossip.Secret, err error) {
	read := func() error {
		secrets, err = gossip.ReadSecretFile(vipclient.PathsOf(r.Config).Keyring)
		return err
	}
	if daemon, ok := r.daemonAccount(); ok {
		err = daemon.WithFileAccess(read)
		return secrets, err
	}
	err = read()
	return secrets, err
}

func (r *checker) reportMembers(ctx context.Context, status gossip.Status) {
	if status.Clash != "" {
		r.fail("%s", status.Clash).fix("change gossip.host on one of the two hosts, and restart headgate-vip there")
	}
	for _, c := range status.Conditions {
		if c.Kind == gossip.Unreachable {
			r.reportUnreachableMember(c.Peer, c.Peer+": "+c.Message).fix(r.fixForGossipProblem(ctx, c.Kind, c.Peer))
			continue
		}
		r.fail("%s: %s", c.Peer, c.Message).fix(r.fixForGossipProblem(ctx, c.Kind, c.Peer))
	}
	for _, m := range status.Members {
		if m.Name != status.Host {
			r.ok("%s (%s) is in the group, with our key", m.Name, m.Address)
		}
	}
	isOnlyMember := len(status.Members) <= 1 // The list includes this host.
	if isOnlyMember && len(status.Conditions) == 0 {
		r.warn("no other edge host is in the group %s", status.Cluster).fix("start headgate-vip on the other hosts")
	}
}

// reportUnreachableMember adds a failure if the host has been a member before. Otherwise it only warns, because the first host of a
// group is set up before the others exist.
func (r *checker) reportUnreachableMember(address, message string) finding {
	// The VIP process saves the addresses of the members that it has seen in a JSON file.
	text, err := r.readAsDaemon(vipclient.PathsOf(r.Config).Members)
	var formerMembers []string
	if err == nil {
		err = json.Unmarshal(text, &formerMembers)
	}
	hasNeverSeenAMember := errors.Is(err, fs.ErrNotExist)
	notListed := err == nil && !slices.Contains(formerMembers, address)
	if hasNeverSeenAMember || notListed {
		return r.warn("%s; it has never joined this host, which is expected until it is set up", message)
	}
	return r.fail("%s", message)
}

func (r *checker) fixForGossipProblem(ctx context.Context, k gossip.Kind, peerName string) string {
	switch k {
	case gossip.Unreachable:
		return "systemctl start headgate-vip on " + peerName + "; if it runs, " + r.firewallFixForOtherHosts(ctx)
	case gossip.Unresolved:
		return "write the address into gossip.members"
	case gossip.WrongKey:
		return "copy gossip.keyFile of one host to all others (chmod 0640), or headgate join --force there; then restart headgate-vip"
	case gossip.RetiredKey:
		return "copy gossip.keyring from the stateDir of another edge host, as gossip.keyFile"
	case gossip.BehindKey:
		return "headgate gossip rotate-key --finish, once that host has the new key"
	case gossip.OtherCluster:
		return "write the same gossip.group on all hosts"
	case gossip.NameClash:
		return "change gossip.host on one of the two hosts"
	case gossip.UDPBlocked:
		return r.firewallFixForOtherHosts(ctx)
	case gossip.JoinFailed:
	}
	return "headgate version on both hosts, and journalctl -u headgate-vip there"
}

func (r *checker) checkGossipPorts() {
	sockets, _ := r.listeningSockets() // only used to name the process that has a port
	var free []string
	ports := []struct {
		setting string
		address netip.AddrPort
	}{
		{setting: "gossip.listen", address: r.Config.Gossip.Listen},
		{setting: "vip.listen", address: r.Config.VIP.Listen},
	}
	for _, p := range ports {
		err := errors.Join(r.Host.Bind(p.address), r.Host.BindUDP(p.address))
		switch {
		case err == nil:
			free = append(free, p.address.String())
		case errors.Is(err, unix.EADDRINUSE):
			who := "another process"
			// No process counts as headgate's own here, because the VIP process is not running.
			isOwnProcess := func(string) bool { return false }
			if h := holderOf(p.address, sockets, isOwnProcess); h != nil && h.pid != 0 {
				who = fmt.Sprintf("%s (PID %d)", h.name, h.pid)
			}
			r.fail("%s %s is taken by %s", p.setting, p.address, who).
				fix("stop it (ss -lntup), or write another port for " + p.setting + " on all hosts")
		case errors.Is(err, unix.EADDRNOTAVAIL):
			r.fail("%s %s: no interface has this address", p.setting, p.address).
				fix("write an address of this host, or 0.0.0.0, for " + p.setting)
		default:
			r.fail("%s %s: %v", p.setting, p.address, err).fix("write another address for " + p.setting)
		}
	}
	if len(free) > 0 {
		r.ok("these ports are free for TCP and UDP: %s", strings.Join(free, ", "))
	}
}

func (r *checker) resolvePeers(ctx context.Context) (list []peer, unresolved map[string]error) {
	local, _ := localAddresses() // After an error, local is empty, so this host's own address stays in the list.
	unresolved = map[string]error{}
	for _, name := range r.Config.Gossip.Peers {
		host, port, err := gossip.PeerAddress(name, r.Config.Gossip.Listen.Port())
		if err != nil {
			continue // cannot happen for a validated configuration
		}
		addresses, err := resolveHost(ctx, host)
		if err != nil {
			unresolved[name] = err
		}
		for _, a := range addresses {
			isOwnName := a.IsLoopback() && port == r.Config.Gossip.Listen.Port() && host != a.String() // Debian maps it to 127.0.1.1.
			if _, isLocal := local[a.Unmap()]; !isLocal && !isOwnName {
				list = append(list, peer{name: name, address: netip.AddrPortFrom(a.Unmap(), port)})
			}
		}
	}
	return list, unresolved
}

func resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if address, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{address}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

func (r *checker) contactPeers(ctx context.Context, peers []peer, secret gossip.Secret) {
	type peerResult struct {
		agreement         gossip.Agreement
		err, heartbeatErr error
	}
	results := make([]peerResult, len(peers))
	var requests sync.WaitGroup
	for i, p := range peers {
		requests.Go(func() {
			caller := gossip.Caller{Cluster: r.Config.Gossip.Cluster, Secret: secret, Host: "headgate doctor"}
			results[i].agreement, results[i].err = gossip.Hello(ctx, caller, p.address)
			if results[i].err == nil {
				results[i].heartbeatErr = connectTo(ctx, netip.AddrPortFrom(p.address.Addr(), r.Config.VIP.Listen.Port()))
			}
		})
	}
	requests.Wait()
	for i, p := range peers {
		switch result := results[i]; {
		case result.err != nil:
			message := fmt.Sprintf("%s does not answer on %s: %v", p, p.address, result.err)
			r.reportUnreachableMember(p.address.String(), message).fix(r.fixForGossipProblem(ctx, gossip.Unreachable, p.name))
		case !result.agreement.Agrees:
			r.fail("%s", describeMismatch(p, result.agreement, r.Config.Gossip.Cluster, secret)).
				fix(r.fixForGossipProblem(ctx, result.agreement.Kind, p.name))
		case result.heartbeatErr != nil:
			r.fail("%s has the right key, but its heartbeat port is closed: %v", p, result.heartbeatErr).
				fix(r.firewallFixForOtherHosts(ctx))
		default:
			r.ok("%s is host %s of the group %s, with our key", p, result.agreement.Host, result.agreement.Cluster)
		}
	}
}

func describeMismatch(p peer, a gossip.Agreement, groupName string, secret gossip.Secret) string {
	switch a.Kind {
	case gossip.OtherCluster:
		return fmt.Sprintf("%s is host %q of the group %q, but this host's group is %q", p, a.Host, a.Cluster, groupName)
	case gossip.RetiredKey:
		return fmt.Sprintf("%s reports that this host's key %s was retired by a rotation", p, secret.ID())
	case gossip.WrongKey:
		return fmt.Sprintf("%s is host %q with the key %s, but this host's key is %s", p, a.Host, a.KeyID, secret.ID())
	default:
		return fmt.Sprintf("%s sent a response that this version of headgate does not understand", p)
	}
}

const reachTimeout = 2 * time.Second

func connectTo(ctx context.Context, to netip.AddrPort) error {
	dialer := net.Dialer{Timeout: reachTimeout, Control: tcpprobe.Hide}
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

func bindUDP(a netip.AddrPort) error {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(a))
	if err != nil {
		return err
	}
	return conn.Close()
}
