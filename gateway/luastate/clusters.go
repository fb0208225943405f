package luastate

import (
	"net/netip"
	"slices"
	"strconv"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// encodeClusters writes the field "clusters" of an upstream whose endpoints (peers) are in several Kubernetes clusters:
//
//	{"shares": [{"name": "blue", "weight": 90, "standby": true, "peers": ["10.0.0.1:80"]}], "first": "blue",
//	 "testClients": {an IP allow-list, as in allowListObject}}
//
// Each share describes one cluster: its weight, whether it is only a backup ("standby"), and its ready and draining endpoints.
// "first" names the oldest cluster. A sticky session that began before there was a second cluster stays in that one.
// "testClients" lists the client IPs that may choose a cluster with a request header.
func encodeClusters(j *jsonWriter, u *model.Upstream) {
	c := u.Clusters
	if c == nil { // All endpoints are in one cluster.
		return
	}
	j.field(fieldClusters).object(func() {
		j.field(fieldShares).array(len(c.Shares), func(i int) {
			// A peer's Cluster is an index into Shares.
			peers := slices.DeleteFunc(slices.Clone(u.Peers), func(p model.Peer) bool { return int(p.Cluster) != i })
			encodeShare(j, c.Shares[i], peers)
		})
		j.fieldIfNotEmpty(fieldOldestCluster, c.First)
		if len(c.TestNetworks) > 0 {
			j.field(fieldTestClients).allowList(testClients(c))
		}
	})
}

func encodeShare(j *jsonWriter, share model.ClusterShare, peers []model.Peer) {
	j.object(func() {
		j.field(fieldName).text(share.Name)
		j.fieldIfPositive(fieldWeight, int64(share.Weight))
		if share.Standby {
			j.trueField(fieldStandby)
		}
		j.field(fieldPeers).addresses(peers)
	})
}

// testClients returns the allow-list for the setting clusterTestNetworks: the client IPs that may choose a cluster with a request header.
func testClients(c *model.Clusters) *model.IPAllowList {
	if clients := model.NewIPAllowList(c.TestNetworks, nil); clients != nil { // The second argument would be a deny-list.
		return clients
	}
	// NewIPAllowList returns nil if the networks cover every address. The proxy needs an explicit list even then.
	return &model.IPAllowList{
		IPv4: []model.AddressRange{model.RangeOf(netip.PrefixFrom(netip.IPv4Unspecified(), 0))},
		IPv6: []model.AddressRange{model.RangeOf(netip.PrefixFrom(netip.IPv6Unspecified(), 0))},
	}
}

// readClusters decodes the JSON that encodeClusters writes. The map gives the index of the share for each endpoint address.
// Both results are nil if there is only one cluster.
//
// The type fields is a JSON object whose values are still encoded. read[T] decodes one of them, or returns the zero value if it is missing.
func readClusters(upstream fields) (*model.Clusters, map[string]uint8) {
	encoded := read[fields](upstream, fieldClusters)
	if encoded == nil {
		return nil, nil
	}
	c := &model.Clusters{First: read[string](encoded, fieldOldestCluster)}
	shareIndexByAddress := map[string]uint8{}
	for i, share := range read[[]fields](encoded, fieldShares) {
		c.Shares = append(c.Shares, model.ClusterShare{
			Name: read[string](share, fieldName), Weight: read[uint16](share, fieldWeight), Standby: read[bool](share, fieldStandby),
		})
		for _, address := range read[[]string](share, fieldPeers) {
			shareIndexByAddress[address] = uint8(i)
		}
	}
	return c, shareIndexByAddress
}

// describeClusters turns the encoded clusters of an upstream into human-readable settings: one part for the common settings, and one
// part per cluster. Settings.Add takes a name, a value and a default value.
func describeClusters(upstream fields) []Part {
	c, _ := readClusters(upstream)
	if c == nil {
		return nil
	}
	common := filter.Settings{}.Add("oldest cluster", c.First, "")
	encoded := read[fields](upstream, fieldClusters)
	if testClientList := read[fields](encoded, fieldTestClients); testClientList != nil {
		// describeAllowList shows the allowed networks under allowedLabel. If the list allows all but some networks, it shows those under
		// deniedLabel instead. It shortens a long list, and then adds noteIfTooLong.
		const (
			noteIfTooLong = "see the configuration"
			allowedLabel  = "clusterTestNetworks"
			deniedLabel   = "outside clusterTestNetworks"
		)
		common = append(common, describeAllowList(noteIfTooLong, testClientList, allowedLabel, deniedLabel)...)
	}
	parts := []Part{{Name: "clusters", Settings: common}}
	for _, share := range c.Shares {
		settings := filter.Settings{}.Add("weight", strconv.Itoa(int(share.Weight)), "")
		settings = settings.Add("standby", strconv.FormatBool(share.Standby), "false")
		parts = append(parts, Part{Name: "cluster " + share.Name, Settings: settings})
	}
	return parts
}
