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

// Group reaches the Managers of the other edge hosts.
type Group = hostgroup.Channel

// request asks for the digests alone if it is empty.
type request struct {
	// ListAfter asks for the records whose names follow it.
	ListAfter *string `json:"listAfter,omitempty"`
	Get       string  `json:"get,omitempty"`
	// Put is merged, and answered with the result.
	Put json.RawMessage `json:"put,omitempty"`
}

type answer struct {
	// Records is the digest of all records. Wants is that of the wanted names and the CA, and "" while the host could order nothing.
	Records string `json:"records,omitempty"`
	Wants   string `json:"wants,omitempty"`
	// List has pairs of name and digest. It is empty behind the last one.
	List   [][2]string     `json:"list,omitempty"`
	Record json.RawMessage `json:"record,omitempty"`
	Error  string          `json:"error,omitempty"`
}

// ServeHTTP answers the Manager of another host.
func (m *Manager) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q request
	if err := json.NewDecoder(io.LimitReader(r.Body, gossip.MaxQueryBytes)).Decode(&q); err != nil {
		http.Error(w, "it is not a request of ACME", http.StatusBadRequest)
		return
	}
	socket.WriteJSON(w, http.StatusOK, m.answer(r.Context(), q))
}

// serveDisabled tells another host why this one does not take part in ACME.
func serveDisabled(w http.ResponseWriter, _ *http.Request) {
	socket.WriteJSON(w, http.StatusOK, answer{Error: "it has no acme.email, or its daemon needs a restart"})
}

func (m *Manager) answer(ctx context.Context, q request) (a answer) {
	switch {
	case q.Put != nil:
		theirs, err := replica.Parse(q.Put)
		if err != nil {
			return answer{Error: err.Error()}
		}
		a.Record = m.store.Merge(theirs).Encode()
		if theirs.State.Challenge != (replica.Challenge{}) {
			if err := m.challenges.present(ctx); err != nil {
				a.Error = err.Error()
			}
		}
	case q.Get != "":
		a.Record = m.store.Get(q.Get).Encode()
	case q.ListAfter != nil:
		room := gossip.MaxQueryBytes / 2
		for _, r := range m.store.All() {
			if r.Name > *q.ListAfter && room > 0 {
				a.List, room = append(a.List, [2]string{r.Name, r.Digest()}), room-len(r.Name)-len(r.Digest())-len(`["",""],`)
			}
		}
	default:
		a.Records, a.Wants = digestOf(m.store), m.wants()
	}
	return a
}

func digestOf(store *replica.Store) string {
	var all []byte
	for _, r := range store.All() {
		all = append(all, r.Digest()...)
	}
	return filter.Hash(all)
}

// wants is answer.Wants.
func (m *Manager) wants() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.cannotOrder() != nil {
		return ""
	}
	all := []byte(m.cfg.Directory())
	if !m.built {
		all = append(all, " only renewals of"...) // a member that has read the source must not wait for this host
	}
	for _, order := range m.wanted {
		all = append(append(all, ' '), order.Name...)
	}
	return filter.Hash(all)
}

// sourceGracePeriod is how long a host waits for its first build before it renews the certificates that it serves.
const sourceGracePeriod = 30 * time.Second

// cannotOrder says why this host orders nothing at the moment. m.mu is held.
func (m *Manager) cannotOrder() error {
	switch {
	case m.built:
		return cmp.Or(m.unlisted(), m.ca.condition())
	case len(m.wanted) > 0 && time.Since(m.group.began) > sourceGracePeriod:
		return m.ca.condition() // the records of these names are on disk, so the cluster is not needed
	}
	return errStarting
}

// unlisted says why the stored certificates, in the cluster or on disk, are not known. Until they are, this host orders no new names,
// because duplicate orders use up the CA's rate limits.
func (m *Manager) unlisted() error {
	if m.cfg.Cluster != nil {
		if listed, err := m.cfg.Cluster.Condition(); !listed {
			return cmp.Or(err, errStarting)
		}
	}
	if err := m.loadErr.Load(); err != nil {
		return *err
	}
	return nil
}

// errStarting is no fault, and is not shown.
var errStarting = errors.New("it is starting")

// memberGracePeriod is how long a host waits for a member that is starting, or that wants other names, before it orders by itself.
const memberGracePeriod = time.Minute

// silence is how long a member may be without an answer, as when it is busy or a VIP process restarts, before its work is taken over.
const silence = 10 * time.Second

// group is this host's view of the others.
type group struct {
	Group // nil: there are none
	host  string
	store *replica.Store

	// The rest belongs to the scheduler.
	began time.Time
	known map[string]*member
}

type member struct {
	// heard is set while its daemon answers, and agrees if it wanted what this host wants in the last round.
	heard, agrees bool
	answered      time.Time
	// agreed is when it last wanted what this host wants, or was first seen.
	agreed time.Time
	// pulled are the digests of its records and ours when they were compared last.
	pulled string
}

func newGroup(cfg Config, store *replica.Store) *group {
	return &group{Group: cfg.Group, host: cfg.Host, store: store, began: time.Now(), known: map[string]*member{}}
}

func (g *group) ask(ctx context.Context, host string, q request) (a answer, err error) {
	text, _ := json.Marshal(q) // it has no type that could fail
	if text, err = g.Ask(ctx, host, text); err != nil {
		return a, err
	}
	if json.Unmarshal(text, &a) != nil {
		return a, errors.New("its answer is not understood")
	}
	if a.Record != nil {
		theirs, err := replica.Parse(a.Record)
		if err != nil {
			return a, err
		}
		if theirs.State.Version > 0 { // else it has none
			g.store.Merge(theirs)
		}
	}
	if a.Error != "" {
		return a, errors.New(a.Error)
	}
	return a, nil
}

// push gives a record to all members, and merges their copies.
func (g *group) push(ctx context.Context, r *replica.Record) error {
	if g.Group == nil {
		return nil
	}
	results, err := hostgroup.CallAll(ctx, g.Group, func(ctx context.Context, host string) (answer, error) {
		return g.ask(ctx, host, request{Put: r.Encode()})
	})
	for _, result := range results {
		if result.Err != nil {
			return fmt.Errorf("edge host %s has not taken the challenge: %w", result.Host, result.Err)
		}
	}
	return err
}

// poll asks each member what it wants, and fetches the records that differ.
func (g *group) poll(ctx context.Context, wants string) error {
	if g.Group == nil {
		return nil
	}
	for _, m := range g.known {
		m.heard = time.Since(m.answered) < silence
		m.agrees = false
	}
	results, err := hostgroup.CallAll(ctx, g.Group, func(ctx context.Context, host string) (*member, error) {
		m := cmp.Or(g.known[host], &member{agreed: time.Now()})
		return m, g.pollMember(ctx, host, m, wants)
	})
	for _, result := range results {
		g.known[result.Host] = result.Response // a host that did not respond is still a member
	}
	return err
}

// pollMember fetches the records in which one host differs from this one, and notes in m whether both want the same certificates.
func (g *group) pollMember(ctx context.Context, host string, m *member, wants string) error {
	response, err := g.ask(ctx, host, request{})
	if err != nil {
		return err
	}
	ownDigest := digestOf(g.store)
	if bothDigests := response.Records + ownDigest; response.Records != ownDigest && bothDigests != m.pulled {
		if err := g.pull(ctx, host); err != nil {
			return err
		}
		m.pulled = bothDigests
	}
	m.heard = true
	m.answered = time.Now()
	m.agrees = wants != "" && response.Wants == wants
	if m.agrees {
		m.agreed = m.answered
	}
	return nil
}

func (g *group) pull(ctx context.Context, host string) error {
	for after := ""; ; {
		page, err := g.ask(ctx, host, request{ListAfter: &after})
		if err != nil || len(page.List) == 0 || page.List[len(page.List)-1][0] <= after {
			return err
		}
		for _, entry := range page.List {
			if after = entry[0]; g.store.Get(after).Digest() != entry[1] {
				if _, err := g.ask(ctx, host, request{Get: after}); err != nil {
					return err
				}
			}
		}
	}
}

// joinTime is how long a host that starts waits for its first member, which may have the certificates that it lacks.
const joinTime = 10 * time.Second

// met reports whether this host has the records of a member, or has waited long enough for one.
func (g *group) met() bool {
	for _, m := range g.known {
		if m.heard {
			return true
		}
	}
	return g.Group == nil || time.Since(g.began) > joinTime
}

// leads reports whether this host orders: no member with a lower name does.
func (g *group) leads() bool {
	for host, m := range g.known {
		if host < g.host && m.heard && time.Since(m.agreed) < memberGracePeriod {
			return false
		}
	}
	return g.met()
}

// gone reports whether a host was a member, and has left or is cut off.
func (g *group) gone(host string) bool { m := g.known[host]; return m != nil && !m.heard }

// hears reports whether a host is this one, or answers.
func (g *group) hears(host string) bool {
	m := g.known[host]
	return host == g.host || m != nil && m.heard
}

// outdates reports whether this host's acme.ca is more recent than the other one that a host used some time ago: this host has started
// since, or that host has its CA by now. So two hosts with different CAs do not replace each other's certificates in turns.
func (g *group) outdates(host string, ago time.Duration) bool {
	m := g.known[host]
	return host == g.host || m != nil && m.agrees || ago > time.Since(g.began)
}
