package nat

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
	"headgate/vip/nft"
)

// The anchor is a small nftables table that keeps forwarded connections alive during a firewall reload.
//
// Such a reload often runs "nft flush ruleset", which deletes the main table with the rules of the services. The kernel translates
// established connections only as long as some table has a NAT chain. Without one, the host would reset them. The anchor provides that
// chain. It survives the flush, because it is owned by a netlink socket of this process.
//
// The anchor has a second job. While the main table is missing, the host would reject a new connection to a service with a reset. The
// anchor drops the connection's packets instead, so that the client retries. For that, it has sets with the services' addresses and ports.

// anchorName deliberately ends with a space. That lets an administrator save the output of "nft list ruleset" and load it again.
//
// The saved file includes the anchor. Only this process may change the anchor, so without the space, the kernel would reject the whole
// file. But nft drops the space when it reads the name, and so creates a separate table "headgate_anchor". That copy belongs to nft's
// own socket, and disappears when nft exits.
const anchorName = "headgate_anchor "

// vipSet names the anchor's set of the virtual IP addresses from headgate.yaml. The anchor protects a service on the wildcard address
// (0.0.0.0 or ::) only on these addresses. Such a service is not offered on the addresses of load balancer pools, so the set omits them.
const vipSet = "vips"

// anchorWildcardSet names the anchor's set of the forwarded services on the wildcard address, with keys such as "tcp . 5432". The other
// forwarded services are in the set kernelSet, with keys such as "192.0.2.1 . tcp . 5432".
const anchorWildcardSet = kernelSet + wildcardSuffix

// The anchor is created in the kernel by the first updateAnchor.
func newAnchor(mainTable *table) *table {
	anchorFamily := mainTable.family
	anchorFamily.nftTable = &nftables.Table{Family: mainTable.TableFamily, Name: anchorName}
	return &table{family: anchorFamily}
}

func (t *table) updateAnchor(services map[forward.Key]*forward.Service, network *Network) error {
	if t.conn == nil {
		if err := t.openAnchor(); err != nil {
			return err
		}
	}
	keysBySet := map[string]map[string]bool{kernelSet: {}, anchorWildcardSet: {}, vipSet: {}}
	isVIPOrPooled := map[netip.Addr]bool{}
	for _, address := range network.VIPs {
		isVIPOrPooled[address] = true
		if t.hasFamilyOf(address) {
			keysBySet[vipSet][string(address.AsSlice())] = true
		}
	}
	for _, address := range network.Pooled {
		isVIPOrPooled[address] = true
	}
	for serviceKey, service := range services {
		address := serviceKey.Address.Addr()
		if !t.hasFamilyOf(address) || service.Local {
			continue
		}
		if isVIPOrPooled[address] || address.IsUnspecified() {
			key, suffix := serviceSetKey(serviceKey)
			keysBySet[kernelSet+suffix][string(key)] = true
		}
	}
	for set, keys := range keysBySet {
		t.replaceSet(set, keys)
	}
	return t.commit()
}

// The socket stays open, because the kernel deletes the table when the socket that owns it is closed.
func (t *table) openAnchor() (err error) {
	t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(t.setUpSocket))
	if err != nil {
		return err
	}
	if err := t.addOwnedTable(); err != nil {
		return err
	}
	t.setContents = map[string]map[string]bool{}
	t.addSet(&nftables.Set{Name: vipSet, KeyType: t.AddressType})
	t.addSet(&nftables.Set{
		Name: kernelSet, KeyType: nftables.MustConcatSetType(t.AddressType, nftables.TypeInetProto, nftables.TypeInetService),
	})
	t.addSet(&nftables.Set{
		Name: anchorWildcardSet, KeyType: nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService),
	})
	// A NAT chain sees only the first packet of a connection. Normally the main table translates that packet, and it is forwarded. So it
	// reaches this chain on the input hook only if it was not translated, as happens while the main table is missing.
	priority := *nftables.ChainPriorityNATSource - 20
	addRule := t.resetBaseChain("untranslated", nftables.ChainTypeNAT, nftables.ChainHookInput, priority)
	destinationIP := first.Address(t.Family, destination)
	protocolAndPort := loadPortKey(destination, regFirst)
	// Matching on the state keeps connection tracking enabled.
	addRule(ctState(expr.CtStateBitNEW), first.InSet(t.loadServiceKey(destination), kernelSet), nft.Drop())
	// The last three rules form one test for the services on the wildcard address. A packet is dropped only if all of this is true: such a
	// service has its port, no local program listens on that port, and its destination is a virtual IP address.
	addRule(first.NotInSet(protocolAndPort, anchorWildcardSet), nft.Accept())
	addRule(first.HasSocket(), nft.Accept())
	addRule(first.InSet(destinationIP, vipSet), nft.Drop())
	return nil
}

// addOwnedTable creates the anchor with the owner flag, which needs Linux 5.13. The nftables library cannot set table flags.
func (t *table) addOwnedTable() error {
	const ownerFlag = 2 // NFT_TABLE_F_OWNER
	attributes := []nfnetlink.Attributes{nfnetlink.Text(unix.NFTA_TABLE_NAME, anchorName), number(unix.NFTA_TABLE_FLAGS, ownerFlag)}
	return t.commitRaw(rawMessage{unix.NFT_MSG_NEWTABLE, attributes})
}
