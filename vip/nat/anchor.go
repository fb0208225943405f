package nat

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
)

// The anchor is a small nftables table that protects forwarded connections when the main table is lost, for example to "flush ruleset" in a
// firewall reload. The kernel keeps translating established connections only as long as some table has a NAT chain. Without such a chain,
// the host would reset them. The anchor provides that chain, and a flush skips the anchor, because a netlink socket of this process owns
// it.
//
// An anchor has the same Go type as the main table. In all methods of this file, the receiver t is the anchor.

// anchorName deliberately ends with a space, so that an administrator can save the output of "nft list ruleset" and load it again. That
// output includes the anchor. Only this process may change the anchor, so the kernel would normally reject the whole file. But nft drops
// the trailing space when it reads the name, and therefore creates a separate table. That table is owned by nft's socket, so it disappears
// when nft exits.
const anchorName = "headgate_anchor "

// vipSet names the anchor's set of the virtual IP addresses from headgate.yaml. Only the rule for services on the wildcard address reads
// it. Addresses from load balancer pools are left out, because such services do not apply to them.
const vipSet = "vips"

// anchorWildcardSet names the anchor's set of the forwarded services on the wildcard address, with keys such as "tcp . 5432". The other
// forwarded services are in the set kernelSet, with keys such as "192.0.2.1 . tcp . 5432".
const anchorWildcardSet = kernelSet + wildcardSuffix

// newAnchor returns the anchor for the address family of a main table. It is created in the kernel by the first updateAnchor.
func newAnchor(mainTable *table) *table {
	// The anchor has the same IPv4 or IPv6 parameters as the main table. Only the table's name differs.
	anchorFamily := mainTable.family
	anchorFamily.table = &nftables.Table{Family: mainTable.table.Family, Name: anchorName}
	return &table{family: anchorFamily, yieldCPU: mainTable.yieldCPU}
}

// updateAnchor fills the anchor with the current service ports. While the main table is missing, nothing forwards a new connection to such
// a port, and the host would reject it with a reset. The anchor drops its packets instead, so that the client retries.
func (t *table) updateAnchor(services map[forward.Key]*forward.Service, network *Network) error {
	if t.conn == nil {
		if err := t.openAnchor(); err != nil {
			return err
		}
	}
	// Collect the keys of each set, as raw bytes in strings. Addresses of the other IP family are skipped.
	keysBySet := map[string]map[string]bool{kernelSet: {}, anchorWildcardSet: {}, vipSet: {}}
	isVIP := map[netip.Addr]bool{}
	for _, address := range network.VIPs {
		isVIP[address] = true
		if t.hasFamilyOf(address) {
			keysBySet[vipSet][string(address.AsSlice())] = true
		}
	}
	for _, address := range network.Pooled { // the addresses from load balancer pools
		isVIP[address] = true
	}
	for serviceKey, service := range services {
		address := serviceKey.Address.Addr()
		if !t.hasFamilyOf(address) || service.Local { // A Local service is served by a process on this host, and is not forwarded.
			continue
		}
		if isVIP[address] || address.IsUnspecified() {
			key, suffix := serviceSetKey(serviceKey) // For the wildcard address, the suffix selects anchorWildcardSet.
			keysBySet[kernelSet+suffix][string(key)] = true
		}
	}
	for set, keys := range keysBySet {
		t.replaceSet(set, keys)
	}
	return t.commit()
}

// openAnchor creates the anchor with its empty sets and its rules. The socket stays open, because the kernel deletes the table when the
// socket that owns it is closed.
func (t *table) openAnchor() (err error) {
	t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(t.setUpSocket))
	if err != nil {
		return err
	}
	if err := t.addOwnedTable(); err != nil {
		return err
	}
	t.setContents = map[string]map[string]bool{}
	t.addSet(&nftables.Set{Name: vipSet, KeyType: t.addressType})
	t.addSet(&nftables.Set{
		Name: kernelSet, KeyType: nftables.MustConcatSetType(t.addressType, nftables.TypeInetProto, nftables.TypeInetService),
	})
	t.addSet(&nftables.Set{
		Name: anchorWildcardSet, KeyType: nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService),
	})
	// A NAT chain sees only the first packet of a connection. Normally the main table translates that packet, and it is forwarded. So it
	// reaches this chain on the input hook only if it was not translated, as happens while the main table is missing.
	priority := *nftables.ChainPriorityNATSource - 20 // A lower number runs earlier, so this precedes the host's usual NAT chains.
	addRule := t.resetBaseChain("untranslated", nftables.ChainTypeNAT, nftables.ChainHookInput, priority)
	// These expressions load fields of the packet into the first nftables register, from which a set lookup reads its key.
	destinationIP := t.loadIP(destination, regFirst)
	protocolAndPort := loadPortKey(destination, regFirst)
	// Drop new connections to a service's address and port. Matching on the state also keeps connection tracking enabled.
	addRule(ctState(expr.CtStateBitNEW), inSet(t.loadServiceKey(destination), kernelSet), drop())
	// The last three rules form one test for the services on the wildcard address. A packet is dropped only if all of this is true: such a
	// service has its port, no local program listens on that port, and its destination is a virtual IP address.
	addRule(notInSet(protocolAndPort, anchorWildcardSet), accept())
	addRule(hasSocket(), accept())
	addRule(inSet(destinationIP, vipSet), drop())
	return nil
}

// addOwnedTable creates the anchor with the owner flag, which needs Linux 5.13. It sends raw netlink messages, because the nftables
// library cannot set table flags.
func (t *table) addOwnedTable() error {
	const ownerFlag = 2 // NFT_TABLE_F_OWNER
	// nftables accepts changes only between the begin and end messages of a batch. The Data of each message starts with a struct nfgenmsg,
	// whose four bytes are the address family, the version, and a big-endian 16-bit resource ID. In the begin and end messages, the resource
	// ID names the netfilter subsystem.
	batchMarker := func(kind netlink.HeaderType) netlink.Message {
		return netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request},
			Data:   []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}
	}
	nfgenmsg := []byte{byte(t.table.Family), unix.NFNETLINK_V0, 0, 0}
	name := nfnetlink.Text(unix.NFTA_TABLE_NAME, anchorName)
	flags := nfnetlink.Attribute(unix.NFTA_TABLE_FLAGS, binary.BigEndian.AppendUint32(nil, ownerFlag)...)
	const newTableType = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE // The high byte is the subsystem, the low byte the command.
	add := netlink.Message{
		Header: netlink.Header{
			Type: newTableType, Flags: netlink.Request | netlink.Acknowledge | netlink.Create,
		},
		Data: slices.Concat(nfgenmsg, []byte(name), []byte(flags)),
	}
	batchMessages := []netlink.Message{batchMarker(unix.NFNL_MSG_BATCH_BEGIN), add, batchMarker(unix.NFNL_MSG_BATCH_END)}
	if _, err := t.socket.SendMessages(batchMessages); err != nil {
		return err
	}
	deadlineErr := t.socket.SetDeadline(time.Now().Add(responseTimeout))
	_, err := t.socket.Receive() // Wait for the kernel's acknowledgement.
	return errors.Join(deadlineErr, err)
}
