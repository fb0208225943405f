package dsr

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/forward"
	"headgate/internal/realtime"
)

// Any host may get a port's packets, so a port uses DSR only if no host blocks that. Each host publishes a checksum of its pins and its
// offer in its gossip metadata. When that checksum changes, the other hosts fetch the changes page by page.
const (
	checksumPrefix = "direct="
	// maxPageBytes limits a page, because a response must fit into one gossip query.
	maxPageBytes      = 28 << 10
	maxEmptyListBytes = 256 // an upper bound for the JSON size of an empty pinList
	maxPinBytes       = 18  // an upper bound for the JSON size of one pin
	// fingerprintBytes is the size of a port's ID in an offer.
	fingerprintBytes = 4
	// An obstacle is a message that says why a host cannot serve a port with DSR. An offer has at most maxObstacles of them, each cut to
	// maxObstacleBytes.
	maxObstacles     = 32
	maxObstacleBytes = 400
	// With these limits, the lists offer.Faults and offer.Draining add at most 6 KiB to an offer.
	maxFaults   = 40
	maxDraining = 128
	// forgetAfter is how long a host is remembered after it has left the group. A host without DSR support keeps blocking DSR for that long.
	forgetAfter = 10 * time.Minute
)

// syncRequest asks a host for its pins with a sequence number above After. Each host numbers its pins in the order in which it stores them.
type syncRequest struct {
	// Boot is the random ID of the other host's process, as it was at the last exchange. A restarted process has a new ID and numbers its pins
	// anew, so After is valid only while this ID matches.
	Boot  string `json:"boot"`
	After uint64 `json:"after"`
	// All requests every pin that the other host knows. Without All, that host sends only the pins that it has created itself. The first
	// exchange sets All, because the creator of a pin may have left the group.
	All bool `json:"all,omitempty"`
}

// syncResponse is one page of pins, up to the sequence number Last. The final page has the offer instead of pins.
type syncResponse struct {
	Boot  string    `json:"boot"`
	Last  uint64    `json:"last"`
	Pins  []pinList `json:"pins,omitempty"`
	Offer *offer    `json:"offer,omitempty"`
}

// pinList holds the pins of one port that lead to one node. Seconds[i] is the remaining lifetime of the pin for the flow Hashes[i].
type pinList struct {
	Port    forward.Key `json:"port"`
	Node    netip.Addr  `json:"node"`
	Hashes  []uint32    `json:"hashes"`
	Seconds []uint32    `json:"seconds"`
}

// offer lists the ports that a host can serve with DSR. Ports are identified by their fingerprints.
type offer struct {
	OfferedPorts []byte `json:"able,omitempty"` // the concatenated fingerprints of these ports, big-endian
	// Obstacles says, for a limited number of other ports, why the host cannot serve them.
	Obstacles map[uint32]string `json:"obstacles,omitempty"`
	// Faults lists the Kubernetes nodes that fail this host's probes. This must be a separate list from Obstacles, because an obstacle
	// turns DSR off for the whole Service. The probes would then stop, and never notice the node's recovery.
	Faults []fault `json:"faults,omitempty"`
	// Draining lists the ports for which DSR was turned off, but to which the host still has open DSR connections.
	Draining []uint32 `json:"draining,omitempty"`
}

// fingerprint returns a short ID for a port, which saves space in an offer.
func fingerprint(port forward.Key) uint32 { return crc32.ChecksumIEEE([]byte(port.String())) }

type member struct {
	// publishedChecksum is the checksum that the host has in its metadata at present. It is "" if the host has no DSR state,
	// and so offers no ports.
	publishedChecksum string
	syncedChecksum    string
	syncing           bool
	lastError         string
	nextRequest       syncRequest
	offeredPorts      map[uint32]bool
	obstacles         map[uint32]string
	faults            []fault
	draining          []uint32
	leftAt            time.Time // zero while the host is in the group
}

// Metadata returns what this host adds to its gossip metadata, or "" if it has no direct return state to share.
func (manager *Manager) Metadata() string {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	return manager.stateChecksum()
}

// The caller must hold the lock.
func (manager *Manager) stateChecksum() string {
	if len(manager.ports)+len(manager.pinStore.pinsByPort) == 0 {
		return ""
	}
	// The checksum must change whenever the other hosts have something to fetch. That is after a restart (bootID), when this host has
	// created a pin (lastLocalSequence), and when the offer changes.
	state := fmt.Append(nil, manager.bootID, manager.pinStore.lastLocalSequence, manager.buildOffer())
	checksum := crc32.ChecksumIEEE(state) >> 8
	return fmt.Sprintf("%s%06x", checksumPrefix, checksum)
}

func (manager *Manager) buildOffer() offer {
	faults := manager.nodeChecks.faults
	o := offer{Obstacles: map[uint32]string{}, Faults: faults[:min(len(faults), maxFaults)]}
	for _, key := range slices.SortedFunc(maps.Keys(manager.ports), forward.Key.Compare) {
		if manager.ports[key].draining() && len(o.Draining) < maxDraining {
			o.Draining = append(o.Draining, fingerprint(key))
		}
		// localVerdict says whether this host can serve the port with DSR. While the host is still finding that out, the verdict is empty, and
		// neither case applies.
		switch verdict := manager.localVerdict(manager.ports[key]); {
		case verdict.Ready:
			o.OfferedPorts = binary.BigEndian.AppendUint32(o.OfferedPorts, fingerprint(key))
		case verdict.Obstacle != "" && len(o.Obstacles) < maxObstacles:
			o.Obstacles[fingerprint(key)] = verdict.Obstacle[:min(len(verdict.Obstacle), maxObstacleBytes)]
		}
	}
	return o
}

// HandleRequest responds to a syncRequest that another host has sent through Config.Call.
func (manager *Manager) HandleRequest(text []byte) ([]byte, error) {
	var request syncRequest
	if err := json.Unmarshal(text, &request); err != nil {
		return nil, err
	}
	realtime.Yield()
	manager.mu.Lock()
	defer manager.mu.Unlock()
	if request.Boot != manager.bootID { // This is the caller's first exchange with this process, so send all pins from the start.
		request = syncRequest{All: true}
	}
	response := manager.pageOfPins(request)
	if len(response.Pins) == 0 { // The caller has all pins, so this is the final page.
		response.Offer = new(manager.buildOffer())
	}
	return json.Marshal(response)
}

// The caller must hold the lock.
func (manager *Manager) pageOfPins(request syncRequest) syncResponse {
	type listKey struct {
		port forward.Key
		node netip.Addr
	}
	response := syncResponse{Boot: manager.bootID, Last: request.After}
	listIndexes := map[listKey]int{}
	size := 0
	now := time.Now()
	for _, entry := range manager.pinStore.logAfter(request.After) {
		if size+maxEmptyListBytes+maxPinBytes > maxPageBytes { // The next pin might not fit, if it starts a new list.
			break
		}
		currentPin := manager.pinStore.pinsByPort[entry.port][entry.hash]
		response.Last = entry.sequence
		replaced := currentPin.sequence != entry.sequence // The flow has a newer pin, which comes later in the log.
		wantedByCaller := currentPin.createdLocally || request.All
		expired := !currentPin.until.After(now)
		if replaced || !wantedByCaller || expired {
			continue
		}
		listIndex, listed := listIndexes[listKey{entry.port, currentPin.node}]
		if !listed {
			listIndex = len(response.Pins)
			size += maxEmptyListBytes
			response.Pins = append(response.Pins, pinList{Port: entry.port, Node: currentPin.node})
			listIndexes[listKey{entry.port, currentPin.node}] = listIndex
		}
		list := &response.Pins[listIndex]
		list.Hashes = append(list.Hashes, entry.hash)
		list.Seconds = append(list.Seconds, uint32(currentPin.until.Sub(now)/time.Second))
		size += maxPinBytes
	}
	return response
}

// The caller must hold the lock.
func (manager *Manager) updateMembers(metadata map[string]string, now time.Time) (due []string) {
	// A host that leaves or is forgotten can change which ports may use DSR.
	for name, host := range manager.members {
		if _, present := metadata[name]; present {
			continue
		}
		if host.leftAt.IsZero() {
			host.leftAt = now
			manager.kernelNeedsUpdate = true
		} else if now.Sub(host.leftAt) > forgetAfter && !host.syncing {
			delete(manager.members, name)
			manager.kernelNeedsUpdate = true
		}
	}
	for name, text := range metadata {
		checksum := checksumIn(text)
		host := manager.members[name]
		if host == nil {
			host = &member{}
			manager.kernelNeedsUpdate = true
			manager.members[name] = host
		}
		// Whether a host blocks a port also depends on whether the host is present, and whether it publishes a checksum (see asBlocker).
		// So decide again which ports use DSR if either has changed.
		hasReturned := !host.leftAt.IsZero()
		hadChecksum := host.publishedChecksum != ""
		hasChecksum := checksum != ""
		if hasReturned || hadChecksum != hasChecksum {
			manager.kernelNeedsUpdate = true
		}
		host.publishedChecksum = checksum
		host.leftAt = time.Time{}
		if checksum == "" { // The host has no DSR state, so there is nothing to fetch. Forget its last offer.
			host.syncedChecksum = ""
			host.offeredPorts = nil
			host.obstacles = nil
			host.faults = nil
			host.draining = nil
		} else if checksum != host.syncedChecksum && !host.syncing {
			host.syncing = true
			due = append(due, name)
		}
	}
	return due
}

func checksumIn(metadata string) string {
	for w := range strings.FieldsSeq(metadata) {
		if strings.HasPrefix(w, checksumPrefix) {
			return w
		}
	}
	return ""
}

// PinsSynced reports whether the pins of all other hosts have been fetched and installed in the kernel. Until then, this host may send
// an open connection to the wrong node.
func (manager *Manager) PinsSynced() bool {
	metadata := manager.Members()
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for key, p := range manager.ports {
		// installedPins are the pins in the kernel. Comparing pointers is enough, because the store returns the same pointer until the port's
		// pins change.
		if p.installedPins != manager.pinStore.snapshotOf(key) {
			return false
		}
	}
	if len(manager.ports) == 0 {
		return true // a host without DSR ports needs no pins
	}
	for name, text := range metadata {
		checksum := checksumIn(text)
		if checksum == "" {
			continue
		}
		if host := manager.members[name]; host == nil || host.syncedChecksum != checksum {
			return false
		}
	}
	return true
}

func (manager *Manager) syncWith(ctx context.Context, name string) {
	manager.mu.Lock()
	host := manager.members[name]
	checksum := host.publishedChecksum
	request := host.nextRequest
	manager.mu.Unlock()
	var response syncResponse
	var err error
	for response.Offer == nil {
		response, err = manager.fetchPage(ctx, name, request)
		if err != nil {
			break
		}
		// A new Boot ID means that this is the first exchange with that process, which then sends all its pins. Keep asking for all pins until
		// the final page. Later exchanges fetch only the pins that the host has created itself.
		fullTransfer := request.All || request.Boot != response.Boot
		morePages := response.Offer == nil
		request = syncRequest{Boot: response.Boot, After: response.Last, All: fullTransfer && morePages}
		manager.mergePins(response.Pins)
	}
	manager.mu.Lock()
	defer manager.mu.Unlock()
	host.syncing = false
	host.nextRequest = request
	host.lastError = ""
	if err != nil {
		host.lastError = err.Error() // the next tick tries again
		return
	}
	host.syncedChecksum = checksum
	host.offeredPorts = map[uint32]bool{}
	host.obstacles = response.Offer.Obstacles
	host.faults = response.Offer.Faults
	host.draining = response.Offer.Draining
	manager.kernelNeedsUpdate = true
	for b := response.Offer.OfferedPorts; len(b) >= fingerprintBytes; b = b[fingerprintBytes:] {
		host.offeredPorts[binary.BigEndian.Uint32(b)] = true
	}
	manager.Wake()
}

func (manager *Manager) fetchPage(ctx context.Context, name string, request syncRequest) (response syncResponse, err error) {
	realtime.Yield()
	text, err := json.Marshal(request)
	if err == nil {
		text, err = manager.Call(ctx, name, text)
	}
	if err == nil {
		err = json.Unmarshal(text, &response)
	}
	return response, cmp.Or(err, ctx.Err())
}

func (manager *Manager) mergePins(lists []pinList) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	now := time.Now()
	for _, list := range lists {
		if !forward.Routable(list.Node) || list.Node.Is4() != list.Port.Address.Addr().Is4() {
			continue
		}
		for i := range min(len(list.Hashes), len(list.Seconds)) {
			p := pin{node: list.Node, until: now.Add(time.Duration(list.Seconds[i]) * time.Second)}
			kernelIsOutdated := manager.pinStore.put(list.Port, list.Hashes[i], p)
			manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || kernelIsOutdated
		}
	}
}

// blocker describes why another host prevents DSR for a port.
type blocker struct {
	message string
	// knownNotToOffer is false if the host has merely not responded.
	knownNotToOffer bool
	// hasNamedObstacle is set if the host has also reported why it does not offer the port.
	hasNamedObstacle bool
}

// blockerOf prefers a host that has named its obstacle, then one that is known not to offer the port, then one that has not responded.
func (manager *Manager) blockerOf(port forward.Key) (found blocker) {
	id := fingerprint(port)
	for _, name := range slices.Sorted(maps.Keys(manager.members)) {
		b := manager.members[name].asBlocker(name, id)
		if b.hasNamedObstacle {
			return b
		}
		hostBlocks := b.message != ""
		hasSecondChoice := found.knownNotToOffer
		if hostBlocks && !hasSecondChoice {
			found = b
		}
	}
	return found
}

func (m *member) asBlocker(name string, portFingerprint uint32) blocker {
	if obstacle := m.obstacles[portFingerprint]; obstacle != "" {
		return blocker{message: obstacle, hasNamedObstacle: true, knownNotToOffer: true}
	}
	if m.offeredPorts[portFingerprint] {
		return blocker{}
	}
	usesDSR := m.publishedChecksum != ""
	if hasLeft := !m.leftAt.IsZero(); usesDSR && hasLeft {
		return blocker{} // A host cannot offer new ports while it is away. This one is known to support DSR, so it does not block them.
	}
	offerIsKnown := m.syncedChecksum != "" && m.lastError == ""
	if usesDSR && !offerIsKnown {
		return blocker{message: fmt.Sprintf("edge host %s has not reported whether it supports direct server return: "+
			"see 'headgate gossip status'", name)}
	}
	return blocker{
		message: fmt.Sprintf("edge host %s does not offer direct server return: "+
			"upgrade that host, give it the same loadBalancer.directReturn, and see 'headgate services' there", name),
		knownNotToOffer: true,
	}
}
