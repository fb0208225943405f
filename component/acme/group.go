package acme

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"headgate/component/acme/replica"
	"headgate/gateway/filter"
	hostgroup "headgate/group"
	"headgate/group/gossip"
	"headgate/internal/socket"
)

// This file coordinates ACME among the gateway hosts of a group (the members). A host pushes the records that it changes. It also polls
// each member regularly for a hash (digest) of that member's records. If the digest differs from its own, it fetches ("pulls") the changes
// that it has missed.
//
// To avoid duplicate orders, only one host orders: the leader.

// Group is the channel to the Managers of the other hosts.
type Group = hostgroup.Channel

// request is a message to another host. At most one field is set, and an empty request asks for the host's digests.
type request struct {
	// ListAfter asks for the next page of the list of records, starting after this name.
	ListAfter *string `json:"listAfter,omitempty"`
	Get       string  `json:"get,omitempty"` // asks for the record with this name
	// Put is a record for the other host to merge into its own copy. The response has the merged record.
	Put json.RawMessage `json:"put,omitempty"`
}

// groupResponse is the response to a request. Only the fields that the request asks for are set.
type groupResponse struct {
	RecordsDigest string `json:"records,omitempty"`
	// WantsDigest is a hash of the CA's URL and of the domain names that need a certificate. Hosts compare it to choose the leader. It is ""
	// while the host cannot order.
	WantsDigest string `json:"wants,omitempty"`
	// List has pairs of record name and digest. It is empty after the last page.
	List   [][2]string     `json:"list,omitempty"`
	Record json.RawMessage `json:"record,omitempty"`
	Error  string          `json:"error,omitempty"`
}

func (m *Manager) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var req request
	if err := json.NewDecoder(io.LimitReader(r.Body, gossip.MaxQueryBytes)).Decode(&req); err != nil {
		http.Error(w, "the body is not a valid ACME request", http.StatusBadRequest)
		return
	}
	socket.WriteJSON(w, http.StatusOK, m.handleRequest(r.Context(), req))
}

func serveDisabled(w http.ResponseWriter, _ *http.Request) {
	socket.WriteJSON(w, http.StatusOK, groupResponse{Error: "it has no acme.email, or its daemon needs a restart"})
}

func (m *Manager) handleRequest(ctx context.Context, req request) (resp groupResponse) {
	switch {
	case req.Put != nil:
		theirs, err := replica.Parse(req.Put)
		if err != nil {
			return groupResponse{Error: err.Error()}
		}
		resp.Record = m.store.Merge(theirs).Encode()
		// Hand a challenge to the proxy before responding, because the sender asks the CA to validate the challenge as soon as it has our
		// response.
		if theirs.State.Challenge != (replica.Challenge{}) {
			if err := m.challenges.syncTokens(ctx); err != nil {
				resp.Error = err.Error()
			}
		}
	case req.Get != "":
		resp.Record = m.store.Get(req.Get).Encode()
	case req.ListAfter != nil:
		// Fill at most about half of a message. The records are sorted by name.
		bytesLeft := gossip.MaxQueryBytes / 2
		for _, r := range m.store.All() {
			if r.Name > *req.ListAfter && bytesLeft > 0 {
				resp.List = append(resp.List, [2]string{r.Name, r.Digest()})
				bytesLeft -= len(r.Name) + len(r.Digest()) + len(`["",""],`)
			}
		}
	default:
		resp.RecordsDigest = recordsDigest(m.store)
		resp.WantsDigest = m.wantsDigest()
	}
	return resp
}

func recordsDigest(store *replica.Store) string {
	var all []byte
	for _, r := range store.All() {
		all = append(all, r.Digest()...)
	}
	return filter.Hash(all)
}

func (m *Manager) wantsDigest() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.whyCannotOrder() != nil {
		return ""
	}
	all := []byte(m.cfg.Directory())
	if !m.hasBuildResult {
		// This host has not read the Kubernetes objects yet, so it can only renew the certificates that it already has. It would miss new
		// names, and must not stay the leader. The extra text makes its digest differ from those of the other members, which then choose
		// another leader (see isLeader).
		all = append(all, " only renewals of"...)
	}
	for _, wantedCert := range m.wanted {
		all = append(all, ' ')
		all = append(all, wantedCert.Name...)
	}
	return filter.Hash(all)
}

// sourceGracePeriod is how long a starting host waits to read the Kubernetes objects. After that, the host goes on without them, and renews
// the certificates that it already serves.
const sourceGracePeriod = 30 * time.Second

// The caller holds m.mu.
func (m *Manager) whyCannotOrder() error {
	if m.hasBuildResult {
		return cmp.Or(m.checkRecordsLoaded(), m.ca.availabilityError())
	}
	// Until the Kubernetes objects have been read, m.wanted lists the certificates that the proxy still serves. Their records are on disk, so
	// renewing them needs only the CA.
	if len(m.wanted) > 0 && time.Since(m.group.startedAt) > sourceGracePeriod {
		return m.ca.availabilityError()
	}
	return errStarting
}

// checkRecordsLoaded returns an error until the stored certificates have been read from the cluster and from disk. Before that, this
// host orders no new names, because duplicate orders use up the CA's rate limits.
func (m *Manager) checkRecordsLoaded() error {
	if m.cfg.Cluster != nil {
		if listed, err := m.cfg.Cluster.ReadStatus(); !listed {
			return cmp.Or(err, errStarting)
		}
	}
	if err := m.loadErr.Load(); err != nil {
		return *err
	}
	return nil
}

// errStarting is a normal, temporary state, so the status does not show it as a fault.
var errStarting = errors.New("it is starting")

// memberGracePeriod is how long a host defers to a member whose WantsDigest differs from its own, for example because that member is still
// starting. After that time, the host orders by itself.
const memberGracePeriod = time.Minute

// memberTimeout is how long a member may fail to respond before its work is taken over. It covers short overloads and restarts.
const memberTimeout = 10 * time.Second

type groupView struct {
	Group   // nil if this host runs alone
	ownName string
	store   *replica.Store

	// Only the scheduler updates the fields below.
	startedAt time.Time
	members   map[string]*member // the other hosts, by name
}

type member struct {
	// reachable is set if the member has responded within memberTimeout.
	reachable    bool
	lastResponse time.Time
	// wantsSameCertificates is set if, in the last poll, the member wanted the same certificates from the same CA as this host.
	wantsSameCertificates bool
	// lastWantedSame is when that was last the case, or when the member was first seen.
	lastWantedSame time.Time
	// digestsAtLastPull is the member's RecordsDigest followed by our own, as they were at the last pull. Another pull is pointless until
	// one of the two changes.
	digestsAtLastPull string
}

func newGroupView(cfg Config, store *replica.Store) *groupView {
	return &groupView{Group: cfg.Group, ownName: cfg.Host, store: store, startedAt: time.Now(), members: map[string]*member{}}
}

func (g *groupView) sendAndMerge(ctx context.Context, host string, req request) (resp groupResponse, err error) {
	text, _ := json.Marshal(req) // cannot fail for this type
	text, err = g.Call(ctx, host, text)
	if err != nil {
		return resp, err
	}
	if json.Unmarshal(text, &resp) != nil {
		return resp, errors.New("its response cannot be decoded")
	}
	if resp.Record != nil {
		theirs, err := replica.Parse(resp.Record)
		if err != nil {
			return resp, err
		}
		if theirs.State.Version > 0 { // version 0 means that the other host does not have the record
			g.store.Merge(theirs)
		}
	}
	if resp.Error != "" {
		return resp, errors.New(resp.Error)
	}
	return resp, nil
}

func (g *groupView) push(ctx context.Context, r *replica.Record) error {
	if g.Group == nil {
		return nil
	}
	results, err := hostgroup.CallAll(ctx, g.Group, func(ctx context.Context, host string) (groupResponse, error) {
		return g.sendAndMerge(ctx, host, request{Put: r.Encode()})
	})
	for _, result := range results {
		if result.Err != nil {
			return fmt.Errorf("edge host %s has not taken the challenge: %w", result.Host, result.Err)
		}
	}
	return err
}

func (g *groupView) poll(ctx context.Context, ownWantsDigest string) error {
	if g.Group == nil {
		return nil
	}
	for _, peer := range g.members {
		peer.reachable = time.Since(peer.lastResponse) < memberTimeout
		peer.wantsSameCertificates = false
	}
	results, err := hostgroup.CallAll(ctx, g.Group, func(ctx context.Context, host string) (*member, error) {
		peer := cmp.Or(g.members[host], &member{lastWantedSame: time.Now()})
		return peer, g.pollMember(ctx, host, peer, ownWantsDigest)
	})
	for _, result := range results {
		g.members[result.Host] = result.Response
	}
	return err
}

func (g *groupView) pollMember(ctx context.Context, host string, peer *member, ownWantsDigest string) error {
	response, err := g.sendAndMerge(ctx, host, request{})
	if err != nil {
		return err
	}
	ownRecordsDigest := recordsDigest(g.store)
	// A pull only fetches. If this host has the newer records, the digests still differ afterwards, and every poll would pull again in vain.
	// So remember both digests, and pull again only after one of them has changed.
	bothDigests := response.RecordsDigest + ownRecordsDigest
	if response.RecordsDigest != ownRecordsDigest && bothDigests != peer.digestsAtLastPull {
		if err := g.pull(ctx, host); err != nil {
			return err
		}
		peer.digestsAtLastPull = bothDigests
	}
	peer.reachable = true
	peer.lastResponse = time.Now()
	peer.wantsSameCertificates = ownWantsDigest != "" && response.WantsDigest == ownWantsDigest
	if peer.wantsSameCertificates {
		peer.lastWantedSame = peer.lastResponse
	}
	return nil
}

func (g *groupView) pull(ctx context.Context, host string) error {
	const nameIndex, digestIndex = 0, 1
	after := ""
	for {
		page, err := g.sendAndMerge(ctx, host, request{ListAfter: &after})
		if err != nil {
			return err
		}
		if len(page.List) == 0 {
			return nil
		}
		lastName := page.List[len(page.List)-1][nameIndex]
		if lastName <= after {
			return nil // the list does not advance, so asking again would loop forever
		}
		for _, entry := range page.List {
			name := entry[nameIndex]
			if g.store.Get(name).Digest() == entry[digestIndex] {
				continue
			}
			if _, err := g.sendAndMerge(ctx, host, request{Get: name}); err != nil {
				return err
			}
		}
		after = lastName
	}
}

// joinTimeout is how long a starting host waits to reach a member, which may already have the certificates that this host lacks.
const joinTimeout = 10 * time.Second

func (g *groupView) hasJoined() bool {
	for _, peer := range g.members {
		if peer.reachable {
			return true
		}
	}
	return g.Group == nil || time.Since(g.startedAt) > joinTimeout
}

// The leader is the reachable host whose name sorts first. A member is passed over if its WantsDigest has differed from ours for longer
// than memberGracePeriod, because it would not order what this host needs.
func (g *groupView) isLeader() bool {
	for host, peer := range g.members {
		canLead := peer.reachable && time.Since(peer.lastWantedSame) < memberGracePeriod
		if canLead && host < g.ownName {
			return false
		}
	}
	return g.hasJoined()
}

// isGone reports whether a host was a member, and has left or is cut off.
func (g *groupView) isGone(host string) bool {
	peer := g.members[host]
	return peer != nil && !peer.reachable
}

func (g *groupView) isReachable(host string) bool {
	if host == g.ownName {
		return true
	}
	peer := g.members[host]
	return peer != nil && peer.reachable
}

// hasNewerCASetting decides whether this host may override an order that was placed at another CA. orderedBy is the host that placed the
// order, and orderAge is the time since then.
//
// Suppose that an administrator changes acme.ca on edge1, and has not got to edge2 yet. Each host would keep replacing the other's
// certificates with ones from its own CA. So a host may override the order only if its own setting is at least as recent.
func (g *groupView) hasNewerCASetting(orderedBy string, orderAge time.Duration) bool {
	if orderedBy == g.ownName {
		return true // Our own setting has changed since we ordered it.
	}
	if peer := g.members[orderedBy]; peer != nil && peer.wantsSameCertificates {
		return true // The other host has since switched to our CA, because wantsSameCertificates compares the CA too.
	}
	// The setting is read when the daemon starts. If this daemon has started after the order, its setting is taken to be the newer one.
	return time.Since(g.startedAt) < orderAge
}
