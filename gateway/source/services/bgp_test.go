package services_test

import (
	"testing"

	"headgate/gateway/snapshot"
)

func TestBGPObjectsOfMetalLB(t *testing.T) {
	c := newCluster(t)
	c.apply("IPAddressPool", "metallb/public", "", "spec: {addresses: [192.0.2.8/29], avoidBuggyIPs: true}")
	c.apply("BGPPeer", "metallb/tor", "", "spec: {myASN: 64512, peerASN: 64500, peerAddress: 10.0.0.1, bfdProfile: fast, passwordSecret: {name: tor}}")
	c.apply("BGPPeer", "a/tenant", "", "spec: {myASN: 1, peerASN: 2, peerAddress: 10.0.0.9}")
	c.apply("BGPAdvertisement", "a/tenant", "", "")
	c.apply("BGPAdvertisement", "metallb/all", "", "spec: {communities: [inside, 'large:1:2:3'], localPref: 50, aggregationLength: 29}")
	c.equal(c.expect("", "define the name in a Community", "no L2Advertisement or usable").Peering.Empty(), "true")

	c.apply("Community", "metallb/names", "", "spec: {communities: [{name: inside, value: '65535:65281'}]}")
	c.balancer("web", "", "")
	c.expect("web .8:25", "there is no BFDProfile")
	c.apply("BFDProfile", "metallb/fast", "", "spec: {receiveInterval: 50}")
	c.expect("web .8:25", "there is no Secret")
	c.equal(c.build().PeerSecrets, "[metallb/tor]")

	c.apply("Secret", "metallb/tor", "", "type: kubernetes.io/basic-auth, stringData: {password: sesame}")
	plan := c.expect("web .8:25").Peering
	peer := plan.Peers[0]
	c.equal([]any{len(plan.Peers), peer.Address, string(peer.Password), peer.BFD}, "[1 10.0.0.1:179 sesame {300ms 50ms 3}]")
	c.equal(plan.Routes("edge1", "tor", addresses("192.0.2.8")), "map[192.0.2.8/29:1:2:3 65535:65281 localPref=50]")

	// What cannot be done as it is written is left out, and costs nothing else.
	c.apply("BGPAdvertisement", "metallb/some", "", "spec: {serviceSelectors: [{matchLabels: {tier: public}}]}")
	c.apply("BGPAdvertisement", "metallb/wide", "", "spec: {aggregationLength: 0}")
	c.apply("BGPPeer", "metallb/rack", "", "spec: {myASN: 1, peerASN: 2, peerAddress: 10.0.0.2, nodeSelectors: [{matchLabels: {rack: a}}]}")
	problems := []string{"spec.serviceSelectors differ", "spec.aggregationLength 0 does not fit", "select nodes, not edge hosts"}
	c.equal(c.expect("web .8:25", problems...).Peering.Equal(plan), "true")

	c.objects.Unread = []snapshot.Unread{{Kind: "BGPPeer", Cause: snapshot.Failed}}
	c.equal(c.expect("web .8:25", problems...).Peering.Incomplete, "true")

	c.objects.Unread = nil
	c.apply("L2Advertisement", "metallb/l2", "", "")
	c.equal(c.expect("web .8:25").Peering.Empty(), "true")
}
