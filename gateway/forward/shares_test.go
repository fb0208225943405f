package forward

import (
	"fmt"
	"slices"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// A port has four weighted backends: "a" with 2 pods, "b" with a variable number, one without pods, and one that does not exist.
// The 1021 slots of the kernel's hash table must be divided by weight alone, with at least one slot for each backend.
// The slots of the last two backends stay empty, and refuse their connections.
func TestSlotsAreDividedByBackendWeightNotByPodCount(t *testing.T) {
	upstream := func(id model.UpstreamID, port, pods int) *model.Upstream {
		u := &model.Upstream{ID: id}
		for i := range pods {
			u.Peers = append(u.Peers, model.Peer{Address: addrPort(fmt.Sprintf("10.0.0.%d:%d", i+1, port)), Weight: 1})
		}
		return u
	}
	key := Key{addrPort("192.0.2.1:80"), model.TCP}
	plan := func(podsOfB int, weights [4]uint32) *Service {
		stream := &model.Stream{Address: key.Address, Transport: key.Transport}
		for i, id := range []model.UpstreamID{"a", "b", "empty", ""} {
			stream.Backends = append(stream.Backends, model.StreamBackend{Upstream: id, Weight: weights[i]})
		}
		upstreams := sorted.Of(upstream("a", 1, 2), upstream("b", 2, podsOfB), upstream("empty", 3, 0))
		return Plan(&model.Model{Streams: []*model.Stream{stream}, Upstreams: upstreams}).Services[key]
	}
	baseWeights := [4]uint32{69, 1, 10, 20}
	// want is the number of slots that {are empty, lead to "a", lead to "b"}. The pods' ports, 1 and 2, serve as the index.
	for weights, want := range map[[4]uint32][3]int{
		baseWeights: {306, 704, 11}, {1_000_000, 1, 1, 1}: {2, 1018, 1}, {1, 1, 1, 1_000_000}: {1019, 1, 1},
	} {
		service, byPort := plan(100, weights), [3]int{}
		for _, peer := range service.Slots() {
			byPort[peer.Port()]++
		}
		if byPort != want || service.Validate() != nil || service.Equal(plan(100, baseWeights)) != (weights == baseWeights) {
			t.Errorf("weights %v: the slot counts [empty a b] are %v (%v), want %v", weights, byPort, service.Validate(), want)
		}
	}
	// Scaling "b" must not change the first 704 slots, which belong to "a".
	service := plan(3, baseWeights)
	if !slices.Equal(service.Slots()[:704], plan(100, baseWeights).Slots()[:704]) {
		t.Error("pods of one backend have moved slots of another")
	}
	removed := service.Peers[0].Address
	if service.Peers = service.Peers[1:]; slices.Contains(service.Slots(), removed) {
		t.Error("a peer that was removed from Service.Peers still has slots")
	}
	if service.Shares[0].Weight = 0; service.Validate() == nil {
		t.Error("a share without weight is accepted")
	}
}
