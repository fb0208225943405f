// Package changes keeps a bounded, in-memory history of the changes that the daemon has applied to nginx since it started. A change is
// either a reload, or a push, which updates objects such as hosts and upstreams in the running workers.
//
// For a push, the history stores each changed object's key, such as "host/a", and its JSON body before and after. The
// diff is computed only on request. The history holds neither the routing model nor any private key.
package changes

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/api/diffreport"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/internal/lazyregexp"
	"headgate/ops/diff"
	"headgate/sync/reconcile"
)

const (
	maxEntries    = 250     // entries in one recordList
	maxBytes      = 4 << 20 // total size of the JSON bodies in one recordList
	maxEntryBytes = 1 << 20 // total size of the JSON bodies of one entry
	maxDetails    = 200     // diff lines for one object
)

// Entry is one change: a push, a reload, a reload together with the push that needed it, or a change of the forwarded TCP and UDP ports.
type Entry struct {
	// ID increases by one with each entry, and starts over when the daemon restarts.
	ID     uint64    `json:"id"`
	Time   time.Time `json:"time"`
	TookMs float64   `json:"tookMs"`
	// Revision is the number of the configuration that the push has committed. It is left out if nothing was pushed.
	Revision uint64 `json:"revision,omitempty"`
	// ReloadReasons lists why nginx was reloaded, and Error says why that failed.
	ReloadReasons []plan.Reason `json:"reload,omitempty"`
	Error         string        `json:"error,omitempty"`
	// ObjectCount is the number of pushed objects, and PushedObjects lists the first 50. Their details may be omitted in a list of entries.
	ObjectCount   int                 `json:"objects"`
	PushedObjects []diffreport.Change `json:"pushes"`
}

// record is an Entry plus the data from which its details are computed. It is immutable once it is in a list.
type record struct {
	Entry
	// pass is set only for a reload. The daemon updates nginx in a loop, and this is the number of the loop's pass that has reloaded nginx.
	pass uint64
	// edits[i] belongs to PushedObjects[i]. Its Pointer is the object's key. Its bodies Before and After are nil if they were not kept.
	edits []reconcile.Edit
	// allowLists has the bodies of the unchanged IP allow-lists that the edits name, by key.
	allowLists map[string][]byte
	bodyBytes  int // the memory that the bodies take
	glossary   *diff.Glossary
}

type recordList struct {
	records   []*record
	bodyBytes int
}

func (l *recordList) add(r *record) {
	if len(l.records) == maxEntries {
		l.bodyBytes -= l.records[0].bodyBytes
		l.records = slices.Delete(l.records, 0, 1)
	}
	l.records = append(l.records, r)
	l.bodyBytes += r.bodyBytes
	for i := 0; l.bodyBytes > maxBytes; i++ {
		if old := l.records[i]; old.bodyBytes > 0 {
			l.records[i] = &record{Entry: old.Entry} // A reader may still use the old record, so replace it instead of clearing it.
			l.bodyBytes -= old.bodyBytes
		}
	}
}

func (l *recordList) removeLastIf(wanted func(*record) bool) *record {
	n := len(l.records)
	if n == 0 || !wanted(l.records[n-1]) {
		return nil
	}
	r := l.records[n-1]
	l.records = slices.Delete(l.records, n-1, n)
	l.bodyBytes -= r.bodyBytes
	return r
}

// History implements reconcile.Recorder. It is safe for concurrent use.
type History struct {
	defaultBodyLimit func() int64
	announce         func(Entry)

	mu sync.Mutex // guards all below
	// The history has two lists. upstreamOnly has the pushes that change nothing but upstreams, and others has all other entries. Pods change
	// often, so in a single list their entries would evict the rarer ones.
	upstreamOnly, others recordList
	lastID               uint64
	glossary             *diff.Glossary
	glossaryGeneration   string          // identifies the version of nginx.conf that glossary was made for
	streams              []*model.Stream // the TCP and UDP ports that were recorded last
	streamsKnown         bool            // false until the ports have been recorded once
}

// New returns an empty history. defaultBodyLimit returns the default size limit of request bodies. announce is called with each new entry,
// and again when a push is merged into a reload's entry; it must not block.
func New(defaultBodyLimit func() int64, announce func(Entry)) *History {
	return &History{defaultBodyLimit: defaultBodyLimit, announce: announce}
}

// If a reload fails with the same error as the newest entry in h.others, it replaces that entry, so that repeated attempts do not fill the
// history.
func (h *History) Reloaded(pass uint64, reload reconcile.Reload) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastID++
	e := Entry{
		ID: h.lastID, Time: reload.Time, TookMs: milliseconds(reload.Took), ReloadReasons: reload.Reasons, PushedObjects: []diffreport.Change{},
	}
	if reload.Err != nil {
		e.Error = reload.Err.Error()
		h.others.removeLastIf(func(r *record) bool { return r.Error == e.Error })
	}
	h.others.add(&record{Entry: e, pass: pass})
	h.announce(e)
}

// A push that follows a reload in the same pass is merged into that reload's entry.
func (h *History) Pushed(pass uint64, p reconcile.Push) {
	// p.Edits is cut off after a limit, so only p.Objects has the full count.
	if p.Objects == 0 {
		return
	}
	r := &record{Entry: Entry{Time: p.Time, TookMs: milliseconds(p.Took), Revision: p.Revision, ObjectCount: p.Objects}}
	for _, e := range p.Edits {
		r.addEdit(e)
	}
	r.keepAllowLists(p.State)
	h.mu.Lock()
	defer h.mu.Unlock()
	r.glossary = h.glossaryOf(p)
	isReloadForThisPush := func(last *record) bool {
		hasPush := last.Revision != 0
		return last.pass == pass && !hasPush && last.Error == ""
	}
	reload := h.others.removeLastIf(isReloadForThisPush)
	if reload != nil {
		r.ID = reload.ID
		r.Time = reload.Time
		r.ReloadReasons = reload.ReloadReasons
		pushEnded := p.Time.Add(p.Took)
		r.TookMs = milliseconds(pushEnded.Sub(reload.Time))
	} else {
		h.lastID++
		r.ID = h.lastID
	}
	changesOtherObjects := slices.ContainsFunc(p.Edits, func(e reconcile.Edit) bool { return !isUpstream(e) })
	if r.ReloadReasons == nil && !changesOtherObjects {
		h.upstreamOnly.add(r)
	} else {
		h.others.add(r)
	}
	h.announce(r.Entry)
}

func isUpstream(e reconcile.Edit) bool { return strings.HasPrefix(e.Pointer, "upstream/") }

func (r *record) addEdit(e reconcile.Edit) {
	action := diffreport.Edit
	switch {
	case !e.Existed:
		action = diffreport.Add
	case e.After == nil:
		action = diffreport.Remove
	}
	tooLarge := r.bodyBytes+cap(e.Before)+cap(e.After) > maxEntryBytes // cap, because the record keeps the whole arrays alive
	oldBodyUnknown := e.Existed && e.Before == nil
	if tooLarge || oldBodyUnknown {
		e.Before, e.After = nil, nil
	} else if !isUpstream(e) && !strings.HasPrefix(e.Pointer, luastate.PortKeyPrefix) {
		// No private key may stay in the history. Upstreams and ports hold none and are large, so they are redacted only when they are read.
		e.Before, e.After = luastate.RedactedBody(e.Pointer, e.Before), luastate.RedactedBody(e.Pointer, e.After)
	}
	r.bodyBytes += cap(e.Before) + cap(e.After)
	r.PushedObjects = append(r.PushedObjects, diff.ChangeOf(action, e.Pointer))
	r.edits = append(r.edits, e)
}

var allowListName = lazyregexp.New(model.ClientsPrefix + `[0-9a-f]{32}`)

// Routes share their allow-lists, so a route can change from one list to another while the push has neither of them.
func (r *record) keepAllowLists(state luastate.State) {
	r.allowLists = map[string][]byte{}
	for _, e := range r.edits {
		if isUpstream(e) {
			continue
		}
		for _, name := range slices.Concat(allowListName.FindAll(e.Before, -1), allowListName.FindAll(e.After, -1)) {
			list := state.Find("setting/" + string(name))
			if list != nil && r.body(list.Key) == nil && r.bodyBytes+cap(list.Body) <= maxEntryBytes {
				r.allowLists[list.Key] = list.Body
				r.bodyBytes += cap(list.Body)
			}
		}
	}
}

// Pushed objects refer to the settings in nginx.conf only by ID. The glossary lets a diff show the setting instead, such as
// "proxy-buffering on" for the ID of a profile. It is reused until nginx.conf or the default body limit changes.
func (h *History) glossaryOf(p reconcile.Push) *diff.Glossary {
	bodyLimit := h.defaultBodyLimit()
	isCurrent := h.glossary != nil && h.glossaryGeneration == p.Config.Generation && h.glossary.DefaultMaxRequestBody == bodyLimit
	if !isCurrent {
		h.glossaryGeneration = p.Config.Generation
		h.glossary = &diff.Glossary{
			DefaultProfile: p.Default, Profiles: p.Config.ProfileList, FastCGI: p.Config.FastCGI, DefaultMaxRequestBody: bodyLimit,
			Identities: diff.Identities(p.Config.Identities),
		}
	}
	return h.glossary
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Selection says which entries are wanted.
type Selection string

// The selections.
const (
	All     Selection = ""
	Reloads Selection = "reloads"
	// Routing leaves out the entries that changed nothing but upstreams.
	Routing Selection = "routing"
)

// candidates returns the records that may belong to a selection. For Reloads, the caller must still drop those that are not reloads.
func (h *History) candidates(s Selection) []*record {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s == All {
		return slices.Concat(h.others.records, h.upstreamOnly.records)
	}
	return slices.Clone(h.others.records)
}

func (h *History) List(s Selection) []Entry {
	var entries []Entry
	for _, r := range h.candidates(s) {
		if s != Reloads || len(r.ReloadReasons) > 0 {
			entries = append(entries, r.Entry)
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(b.ID, a.ID) })
	return entries
}

func (e Entry) Text() string {
	words := []string{e.Error}
	for _, reason := range e.ReloadReasons {
		words = append(words, string(reason))
	}
	for _, object := range e.PushedObjects {
		words = append(words, object.Kind, object.Name)
	}
	return strings.Join(words, " ")
}

func (h *History) Entry(id uint64) (e Entry, found bool) {
	records := h.candidates(All)
	at := slices.IndexFunc(records, func(r *record) bool { return r.ID == id })
	if at < 0 {
		return Entry{}, false
	}
	r := records[at]
	e = r.Entry
	if len(r.edits) == 0 {
		return e, true
	}
	e.PushedObjects = slices.Clone(e.PushedObjects)
	// An object's body may refer to another object of the same push, such as an IP allow-list.
	references := r.glossary.References(r.body)
	for i, edit := range r.edits {
		lines := diff.Details(edit.Pointer, edit.Before, edit.After, references)
		if len(lines) > maxDetails {
			lines = append(lines[:maxDetails], "… and more")
		}
		e.PushedObjects[i].Details = lines
	}
	return e, true
}

func (r *record) body(key string) []byte {
	for _, e := range r.edits {
		if e.Pointer != key {
			continue
		}
		if e.After != nil {
			return e.After
		}
		return e.Before
	}
	return r.allowLists[key]
}
