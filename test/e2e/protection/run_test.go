package protection_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// step brings the edits of all worlds into the source, and may restart something. Requests follow each step.
type step struct {
	name string
	do   func(e *edge, write func())
}

func drawSteps(seed uint64) []step {
	edits := step{"edits", func(_ *edge, write func()) { write() }}
	later := []step{
		edits,
		{"edits, then the daemon is killed and started", func(e *edge, write func()) { write(); e.settle(); e.stop(syscall.SIGKILL); e.start() }},
		{"edits, then nginx is stopped and started", func(e *edge, write func()) { write(); e.settle(); e.restartProxy() }},
		{"edits while daemon and nginx are stopped", func(e *edge, write func()) { e.stop(syscall.SIGTERM); write(); e.start() }},
	}
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(later), func(i, j int) { later[i], later[j] = later[j], later[i] })
	return append([]step{{"the first start", func(e *edge, write func()) { write(); e.start() }}, edits}, later...)
}

// run is a plan under way.
type run struct {
	plan
	t        *testing.T
	settings settings
	backends *backends
	hostless *world
	steps    []step

	mu     sync.Mutex // guards seen and failed
	seen   tally
	failed map[*world]bool
}

func (p plan) run(t *testing.T, b *backends) tally {
	r := &run{plan: p, t: t, settings: settingsOf(p.seed), backends: b, steps: drawSteps(p.seed), seen: tally{"seeds": 1}, failed: map[*world]bool{}}
	subjects := r.drawSubjects()
	e := newEdge(t, p.source, r.settings)
	for number, step := range r.steps {
		documents := map[string][]document{}
		for _, s := range subjects {
			s.advance(number)
			maps.Copy(documents, s.files())
		}
		step.do(e, func() { e.write(documents) })
		status := e.settle()

		// A cluster has a watch for each kind and for each Secret, so the markers may overtake an edit. There, a violation counts if it lasts.
		deadline := time.Now().Add(either(p.source == cluster, waitTimeout/4, 0))
		var group errgroup.Group
		group.SetLimit(4)
		for _, s := range subjects {
			group.Go(func() error { s.examine(r, status, deadline); return nil })
		}
		_ = group.Wait()
	}
	for _, a := range b.takeRest() {
		if a.role() == mirror {
			r.seen["copies that came too late to be judged"]++
		} else {
			t.Errorf("seed %d: the oracle has not seen this request, because it came late or without its ID: %s", p.seed, a)
		}
	}
	return r.seen
}

// subject is a world or a site. One daemon serves many of them.
type subject interface {
	// advance makes the edits of a step.
	advance(step int)
	files() map[string][]document
	// examine sends requests and judges them. It tries again after a violation, until the deadline.
	examine(r *run, status status, deadline time.Time)
}

func (r *run) drawSubjects() (all []subject) {
	if r.seed >= siteSeeds {
		var sites []*site
		sites, r.settings = r.drawSites()
		for _, s := range sites {
			all = append(all, s)
		}
		return all
	}
	r.hostless = &world{}
	if !isFocused(r.seed) {
		r.hostless = newWorld(r.seed, 0, r.source)
		all = append(all, r.hostless)
	}
	for number := 1; number < r.worlds; number++ {
		if !r.alone || number == r.worlds-1 {
			all = append(all, newWorld(r.seed, number, r.source))
		}
	}
	return all
}

// violation is a request whose outcome breaks the rule.
type violation struct {
	request
	outcome
	why string
}

// examine reports the first violation of a world.
func (w *world) examine(r *run, status status, deadline time.Time) {
	requests := w.drawRequests(r.settings.trustsProxy)
	s := newScene(r.settings, w, r.hostless)
	v, seen := r.ask(w, s, requests)
	for v != nil && time.Now().Before(deadline) && !r.hasFailed(w) {
		time.Sleep(time.Second) // between two polls
		v, seen = r.ask(w, s, requests)
	}
	if v != nil { // this tells a wrong state from a wrong answer to one request
		again, _ := r.ask(w, s, []request{v.request})
		v.why += either(again != nil, "; so it was on a new connection", "; on a new connection the answer was right")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen.add(seen)
	if v == nil || r.failed[w] {
		return
	}
	r.failed[w] = true
	r.report(w, *v, either(len(r.failed) <= *details, r.describe(w, *v, status), ""))
}

func (r *run) report(w *world, v violation, description string) {
	r.t.Errorf("seed %d, world %d, step %d: %s\nreplay: go test ./test/e2e/protection -run StayProtected -replay %s/%d/%d\n%s",
		r.seed, w.number, w.step, v.why, r.source, r.seed, w.number, description)
}

func (r *run) hasFailed(w *world) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed[w]
}

func (r *run) ask(w *world, s scene, requests []request) (*violation, tally) {
	seen, c := tally{}, client{}
	defer c.close()
	for _, q := range requests {
		got := c.try(q)
		got.arrivals = r.backends.take(got.id)
		seen["requests"]++
		if why := s.judge(q, got, seen); why != "" && !w.withinQuota(q, got) {
			return &violation{q, got, why}, seen
		}
	}
	return nil, seen
}

var certificateText = regexp.MustCompile(`-----\\n[^-]+-----END`)

// describe prints the request, and the versions of the objects that can have a say about it.
func (r *run) describe(w *world, v violation, status status) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\nfrom %s to port %d", v.source(), v.port)
	if v.port != httpPort {
		fmt.Fprintf(&text, ", server name %s, client certificate %q", v.serverName, v.certificate)
	}
	fmt.Fprintf(&text, ":\n%s\nanswer: %s\nreached: %+v\n\nheadgate.yaml:\n%s", strings.ReplaceAll(strings.TrimSpace(v.text("1")), "\r", ""), v.answer, v.arrivals, r.settings)

	fallsThrough := slices.ContainsFunc(v.arrivals, func(a arrival) bool { return strings.HasPrefix(a.service, "w0-") }) || strings.Contains(v.why, " w0-")
	for _, w := range either(fallsThrough && w != r.hostless, []*world{w, r.hostless}, []*world{w}) {
		concerned := where(w.objects, func(o *object) bool {
			return (o.kind == tlsRoute) == (v.port == streamPort) && slices.ContainsFunc(o.versions(), func(o *object) bool {
				return slices.ContainsFunc(o.hosts, covers(v.host)) || v.host[0] == 'c' && o.hosts != nil || strings.Contains(v.why, o.id())
			})
		})
		for _, o := range w.objects {
			if slices.Contains(concerned, o) || slices.ContainsFunc(concerned, func(user *object) bool { return user.needs(o) }) {
				r.describeObject(&text, w, o, status)
			}
		}
	}
	return certificateText.ReplaceAllString(text.String(), "-----…-----END")
}

// describeObject prints the newest version, and the earlier ones as far back as the last that is valid.
func (r *run) describeObject(text *strings.Builder, w *world, o *object, status status) {
	for _, version := range o.versions() {
		fmt.Fprintf(text, "--- # %s in step %d (%s)", either(version == o, "written", "its earlier version, written"), version.step, r.steps[version.step].name)
		if m := version.mistake; m != nil {
			fmt.Fprintf(text, ", with the mistake `%s` for `%s`", m.wrong, m.right)
		}
		fmt.Fprintf(text, "\n%s\n", w.render(version))
		for _, f := range where(version.filters, func(f *filter) bool { return f.policy != "" }) {
			fmt.Fprintf(text, "---\n%s\n", w.fillIn(o, f.policy))
		}
		if version.mistake == nil {
			break
		}
	}
	for _, p := range status.Problems {
		if p.Kind == string(o.kind) && p.Namespace == o.namespace && p.Name == o.name {
			fmt.Fprintf(text, "# status of %s: %s: %s\n", o.name, p.Reason, p.Message)
		}
	}
}
