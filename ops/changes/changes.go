// Package changes keeps a bounded history of what the daemon applied to the proxy since it started: pushes, and reloads with their
// reasons. The loop only hands over the bodies that changed; they are compared when somebody asks. The history is in memory, and
// holds no model and no private key.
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
	"headgate/ops/diff"
	"headgate/sync/reconcile"
)

// The bounds of each of the two lists, of the bodies of one entry, and of the lines about one object.
const (
	maxEntries    = 250
	maxBytes      = 4 << 20
	maxEntryBytes = 1 << 20
	maxDetails    = 200
)

// Entry is a push, a reload, a reload with the push that needed it, or a change of TCP and UDP ports.
type Entry struct {
	// ID rises by one with each entry, and begins again when the daemon starts.
	ID     uint64    `json:"id"`
	Time   time.Time `json:"time"`
	TookMs float64   `json:"tookMs"`
	// Revision is left out if nothing was pushed.
	Revision uint64 `json:"revision,omitempty"`
	// Reload lists why nginx was reloaded, and Error says why that failed.
	Reload []plan.Reason `json:"reload,omitempty"`
	Error  string        `json:"error,omitempty"`
	// Objects counts what was pushed. Pushes lists the first 50; lists of entries may leave out their details.
	Objects int                 `json:"objects"`
	Pushes  []diffreport.Change `json:"pushes"`
}

// record is an Entry and what its details are made from. It is never changed once it is listed.
type record struct {
	Entry
	pass     uint64
	edits    []reconcile.Edit // in the order of Pushes; without bodies where they are not kept
	bytes    int
	glossary *diff.Glossary
}

// list has the oldest record first.
type list struct {
	records []*record
	bytes   int
}

// add drops the oldest entries above maxEntries, and the oldest details above maxBytes.
func (l *list) add(r *record) {
	if len(l.records) == maxEntries {
		l.bytes -= l.records[0].bytes
		l.records = slices.Delete(l.records, 0, 1)
	}
	l.records = append(l.records, r)
	l.bytes = l.bytes + r.bytes
	for i := 0; l.bytes > maxBytes; i++ {
		if old := l.records[i]; old.bytes > 0 {
			l.records[i] = &record{Entry: old.Entry}
			l.bytes = l.bytes - old.bytes
		}
	}
}

// takeLast removes and returns the newest record if it is the wanted one.
func (l *list) takeLast(wanted func(*record) bool) *record {
	n := len(l.records)
	if n == 0 || !wanted(l.records[n-1]) {
		return nil
	}
	r := l.records[n-1]
	l.records = slices.Delete(l.records, n-1, n)
	l.bytes = l.bytes - r.bytes
	return r
}

// History implements reconcile.Recorder. It is safe for concurrent use.
type History struct {
	defaultBody func() int64
	announce    func(Entry)

	mu sync.Mutex // guards all below
	// Changes of pods have their own list, so that they do not push out the rarer changes.
	upstreams, others list
	lastID            uint64
	glossary          *diff.Glossary
	generation        string // of the nginx.conf that glossary is for
	streams           []*model.Stream
	streamsKnown      bool
}

// New returns an empty history. defaultBody gives the limit of request bodies that is in force where no annotation sets one.
// announce gets each entry, and that of a reload once more when its push is added; it must not block.
func New(defaultBody func() int64, announce func(Entry)) *History {
	return &History{defaultBody: defaultBody, announce: announce}
}

// Reloaded implements reconcile.Recorder. A reload that fails again in the same way replaces its last entry.
func (h *History) Reloaded(pass uint64, reload reconcile.Reload) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastID++
	e := Entry{ID: h.lastID, Time: reload.Time, TookMs: milliseconds(reload.Took), Reload: reload.Reasons, Pushes: []diffreport.Change{}}
	if reload.Err != nil {
		e.Error = reload.Err.Error()
		h.others.takeLast(func(r *record) bool { return r.Error == e.Error })
	}
	h.others.add(&record{Entry: e, pass: pass})
	h.announce(e)
}

// Pushed implements reconcile.Recorder.
func (h *History) Pushed(pass uint64, p reconcile.Push) {
	if p.Objects == 0 {
		return
	}
	r := &record{Entry: Entry{Time: p.Time, TookMs: milliseconds(p.Took), Revision: p.Revision, Objects: p.Objects}}
	for _, e := range p.Edits {
		r.add(e)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r.glossary = h.glossaryOf(p)
	if reload := h.others.takeLast(func(r *record) bool { return r.pass == pass && r.Revision == 0 && r.Error == "" }); reload != nil {
		r.ID, r.Time, r.Reload, r.TookMs = reload.ID, reload.Time, reload.Reload, milliseconds(p.Time.Add(p.Took).Sub(reload.Time))
	} else {
		h.lastID++
		r.ID = h.lastID
	}
	if r.Reload == nil && !slices.ContainsFunc(p.Edits, func(e reconcile.Edit) bool { return !isUpstream(e) }) {
		h.upstreams.add(r)
	} else {
		h.others.add(r)
	}
	h.announce(r.Entry)
}

func isUpstream(e reconcile.Edit) bool { return strings.HasPrefix(e.Pointer, "upstream/") }

func (r *record) add(e reconcile.Edit) {
	action := diffreport.Edit
	switch {
	case !e.Existed:
		action = diffreport.Add
	case e.After == nil:
		action = diffreport.Remove
	}
	switch {
	case r.bytes+cap(e.Before)+cap(e.After) > maxEntryBytes, e.Existed && e.Before == nil:
		e.Before, e.After = nil, nil
	case !isUpstream(e): // those are large, change often and hold no private key: they are redacted when they are read
		e.Before, e.After = luastate.RedactedBody(e.Pointer, e.Before), luastate.RedactedBody(e.Pointer, e.After)
	}
	r.bytes += cap(e.Before) + cap(e.After)
	r.Pushes = append(r.Pushes, diff.ChangeOf(action, e.Pointer))
	r.edits = append(r.edits, e)
}

// glossaryOf shares one glossary among the pushes between two reloads.
func (h *History) glossaryOf(p reconcile.Push) *diff.Glossary {
	if body := h.defaultBody(); h.glossary == nil || h.generation != p.Config.Generation || h.glossary.DefaultBody != body {
		h.generation = p.Config.Generation
		h.glossary = &diff.Glossary{
			Default: p.Default, Profiles: p.Config.ProfileList, FastCGI: p.Config.FastCGI, DefaultBody: body,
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

func (h *History) records(s Selection) []*record {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s == All {
		return slices.Concat(h.others.records, h.upstreams.records)
	}
	return slices.Clone(h.others.records)
}

// List returns entries without comparing any bodies, the newest first.
func (h *History) List(s Selection) []Entry {
	var entries []Entry
	for _, r := range h.records(s) {
		if s != Reloads || len(r.Reload) > 0 {
			entries = append(entries, r.Entry)
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(b.ID, a.ID) })
	return entries
}

// Text is what a search looks at.
func (e Entry) Text() string {
	words := []string{e.Error}
	for _, reason := range e.Reload {
		words = append(words, string(reason))
	}
	for _, c := range e.Pushes {
		words = append(words, c.Kind, c.Name)
	}
	return strings.Join(words, " ")
}

// Entry returns one entry with the details that are still kept.
func (h *History) Entry(id uint64) (e Entry, found bool) {
	records := h.records(All)
	at := slices.IndexFunc(records, func(r *record) bool { return r.ID == id })
	if at < 0 {
		return Entry{}, false
	}
	r := records[at]
	if e = r.Entry; len(r.edits) == 0 {
		return e, true
	}
	e.Pushes = slices.Clone(e.Pushes)
	references := r.glossary.References(r.body)
	for i, edit := range r.edits {
		lines := diff.Details(edit.Pointer, edit.Before, edit.After, references)
		if len(lines) > maxDetails {
			lines = append(lines[:maxDetails], "… and more")
		}
		e.Pushes[i].Details = lines
	}
	return e, true
}

// body finds an object that came or went with this push.
func (r *record) body(pointer string) []byte {
	for _, e := range r.edits {
		switch {
		case e.Pointer != pointer:
		case e.After != nil:
			return e.After
		default:
			return e.Before
		}
	}
	return nil
}
