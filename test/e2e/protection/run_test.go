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

// This file runs the randomized tests of access control. One daemon serves many independent scenarios. In each step, the test edits all
// scenarios, sends requests, and has an oracle check the outcomes against the documented rules. The test's backends record each request
// that they receive as an "arrival".
//
// A run is described by a plan, which has a seed, the number of scenarios, and the source of the objects: a folder or an API server. Seeds
// below siteSeeds generate "worlds", whose routes conflict with each other. Higher seeds generate "sites", which combine many features on
// one route.
//
// where(list, keep) filters a slice, and ifElse(condition, a, b) is a conditional expression.

// step is one way to apply the edits, with or without a restart. do calls write at the moment when the edited objects are to be written.
type step struct {
	name string
	do   func(gw *testGateway, write func())
}

// drawSteps returns the steps of a run: the first start, plain edits, and then four further steps in a random order.
func drawSteps(seed uint64) []step {
	edits := step{"edits", func(_ *testGateway, write func()) { write() }}
	later := []step{
		edits,
		{"edits, then the daemon is killed and started", func(gw *testGateway, write func()) {
			write()
			gw.awaitSync()
			gw.stop(syscall.SIGKILL)
			gw.start()
		}},
		{"edits, then nginx is stopped and started", func(gw *testGateway, write func()) {
			write()
			gw.awaitSync()
			gw.restartProxy()
		}},
		{"edits while daemon and nginx are stopped", func(gw *testGateway, write func()) {
			gw.stop(syscall.SIGTERM)
			write()
			gw.start()
		}},
	}
	random := rand.New(rand.NewPCG(seed, 0))
	random.Shuffle(len(later), func(i, j int) { later[i], later[j] = later[j], later[i] })
	firstStart := step{"the first start", func(gw *testGateway, write func()) {
		write()
		gw.start()
	}}
	return append([]step{firstStart, edits}, later...)
}

// testRun is the state of a running plan.
type testRun struct {
	plan
	t             *testing.T
	settings      settings
	backends      *backends
	hostlessWorld *world // world 0, whose Ingresses have no host and so can match the requests of all worlds
	steps         []step

	mu     sync.Mutex // guards seen and failed
	seen   tally      // counts events by name, such as "requests", for the coverage report
	failed map[*world]bool
}

// run executes the plan with a new gateway, and returns its counted events.
func (p plan) run(t *testing.T, b *backends) tally {
	r := &testRun{
		plan: p, t: t, settings: settingsOf(p.seed), backends: b, steps: drawSteps(p.seed), seen: tally{"seeds": 1}, failed: map[*world]bool{},
	}
	scenarios := r.drawScenarios()
	gw := newTestGateway(t, p.source, r.settings)
	for number, step := range r.steps {
		documents := map[string][]document{}
		for _, s := range scenarios {
			s.advance(number)
			maps.Copy(documents, s.files())
		}
		step.do(gw, func() { gw.write(documents) })
		status := gw.awaitSync()

		// With an API server, each kind and each Secret has its own watch, so an edit may still be in transit here. A violation then only
		// counts if it persists until the deadline.
		deadline := time.Now().Add(ifElse(p.source == cluster, waitTimeout/4, 0))
		var group errgroup.Group
		group.SetLimit(4)
		for _, s := range scenarios {
			group.Go(func() error {
				s.verify(r, status, deadline)
				return nil
			})
		}
		_ = group.Wait()
	}
	// Look at the arrivals that no check has collected. Only mirrored requests may arrive after the client's response.
	for _, a := range b.takeRest() {
		if a.role() == roleMirror {
			r.seen["copies that came too late to be judged"]++
		} else {
			t.Errorf("seed %d: the oracle has not seen this request, because it came late or without its ID: %s", p.seed, a)
		}
	}
	return r.seen
}

// scenario is a world or a site.
type scenario interface {
	// advance makes the random edits for a step.
	advance(step int)
	files() map[string][]document
	// verify sends requests and checks their outcomes. After a violation, it retries until the deadline.
	verify(r *testRun, status status, deadline time.Time)
}

// drawScenarios generates the run's sites or worlds. For sites, it also replaces r.settings, which must name the sites' policies.
func (r *testRun) drawScenarios() (all []scenario) {
	if r.seed >= siteSeeds {
		var sites []*site
		sites, r.settings = r.randomSites()
		for _, s := range sites {
			all = append(all, s)
		}
		return all
	}
	// With a "focused" seed, each world concentrates on one access check, and there are no Ingresses without a host. World 0 then stays empty.
	r.hostlessWorld = &world{}
	if !isFocused(r.seed) {
		r.hostlessWorld = newWorld(r.seed, 0, r.source)
		all = append(all, r.hostlessWorld)
	}
	for number := 1; number < r.worlds; number++ { // r.worlds is the plan's number of scenarios
		if !r.onlyLastWorld || number == r.worlds-1 { // the replay of a single world runs only the last one
			all = append(all, newWorld(r.seed, number, r.source))
		}
	}
	return all
}

// violation is a request whose outcome the oracle has rejected.
type violation struct {
	request
	outcome
	why string
}

// verify sends random requests to the world, and reports only the world's first violation.
func (w *world) verify(r *testRun, status status, deadline time.Time) {
	requests := w.drawRequests(r.settings.trustsProxy)
	worldScene := newScene(r.settings, w, r.hostlessWorld) // the objects from which the oracle predicts the outcomes
	v, seen := r.firstViolation(w, worldScene, requests)
	for v != nil && time.Now().Before(deadline) && !r.hasFailed(w) {
		time.Sleep(time.Second) // the polling interval
		v, seen = r.firstViolation(w, worldScene, requests)
	}
	if v != nil { // repeat the request alone, to tell a wrong configuration from a one-off error
		again, _ := r.firstViolation(w, worldScene, []request{v.request})
		v.why += ifElse(again != nil, "; the same happened on a new connection", "; on a new connection the response was correct")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen.add(seen)
	if v == nil || r.failed[w] {
		return
	}
	r.failed[w] = true
	description := ""
	if len(r.failed) <= *details { // descriptions are long, so the flag -details limits how many failures get one
		description = r.describe(w, *v, status)
	}
	r.report(w, *v, description)
}

func (r *testRun) report(w *world, v violation, description string) {
	r.t.Errorf("seed %d, world %d, step %d: %s\nreplay: go test ./test/e2e/protection -run StayProtected -replay %s/%d/%d\n%s",
		r.seed, w.number, w.step, v.why, r.source, r.seed, w.number, description)
}

func (r *testRun) hasFailed(w *world) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed[w]
}

// firstViolation sends the requests in order, and stops at the first outcome that the oracle rejects. It returns nil if there is none.
func (r *testRun) firstViolation(w *world, s scene, requests []request) (*violation, tally) {
	seen := tally{}
	c := rawClient{}
	defer c.close()
	for _, req := range requests {
		got := c.sendWithNewID(req)
		got.arrivals = r.backends.take(got.id)
		seen["requests"]++
		// The oracle expects every wrong credential to be refused. But a world that tests quotas sends a valid trial key as its "wrong"
		// credential. That key may pass until its quota is used up, which is then no violation.
		if why := s.findViolation(req, got, seen); why != "" && !w.usesTrialQuota(req, got) {
			return &violation{req, got, why}, seen
		}
	}
	return nil, seen
}

// certificateText matches the base64 body of a PEM block in a quoted string, so that descriptions can omit it.
var certificateText = regexp.MustCompile(`-----\\n[^-]+-----END`)

// describe returns the details of a failure: the request, and the versions of all objects that could affect it.
func (r *testRun) describe(w *world, v violation, status status) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\nfrom %s to port %d", v.source(), v.port)
	if v.port != httpPort {
		fmt.Fprintf(&text, ", server name %s, client certificate %q", v.serverName, v.certificate)
	}
	const requestID = "1"
	requestText := strings.ReplaceAll(strings.TrimSpace(v.text(requestID)), "\r", "")
	fmt.Fprintf(&text, ":\n%s\nanswer: %s\nreached: %+v\n\nheadgate.yaml:\n%s", requestText, v.statusText, v.arrivals, r.settings)

	// Describe world 0 too if the request has reached one of its Services, or if the verdict names it. Its namespaces start with "w0-".
	involvesWorldZero := slices.ContainsFunc(v.arrivals, func(a arrival) bool { return strings.HasPrefix(a.service, "w0-") }) ||
		strings.Contains(v.why, " w0-")
	involvedWorlds := []*world{w}
	if involvesWorldZero && w != r.hostlessWorld {
		involvedWorlds = append(involvedWorlds, r.hostlessWorld)
	}
	for _, w := range involvedWorlds {
		// Describe the objects that could match the request, and the objects that they refer to, such as Secrets.
		concerned := where(w.objects, v.mayInvolveObject)
		for _, o := range w.objects {
			if slices.Contains(concerned, o) || slices.ContainsFunc(concerned, func(user *object) bool { return user.dependsOn(o) }) {
				r.describeObject(&text, w, o, status)
			}
		}
	}
	return certificateText.ReplaceAllString(text.String(), "-----…-----END")
}

// mayInvolveObject reports whether any version of the object could have matched the request, or is named in the oracle's verdict.
func (v violation) mayInvolveObject(o *object) bool {
	isStreamRoute := o.kind == tlsRoute
	isStreamRequest := v.port == streamPort
	if isStreamRoute != isStreamRequest {
		return false
	}
	return slices.ContainsFunc(o.versions(), func(version *object) bool {
		// An object's hosts do not include its server-alias, which is always c.<domain>. So a request for such a name may involve any route.
		mayBeAlias := strings.HasPrefix(v.host, "c") && version.hosts != nil
		return slices.ContainsFunc(version.hosts, covers(v.host)) || mayBeAlias || strings.Contains(v.why, version.id())
	})
}

// describeObject writes the object's versions from the newest back to the last valid one, followed by its reported problems.
func (r *testRun) describeObject(text *strings.Builder, w *world, o *object, status status) {
	for _, version := range o.versions() {
		fmt.Fprintf(text, "--- # %s in step %d (%s)",
			ifElse(version == o, "written", "its earlier version, written"), version.step, r.steps[version.step].name)
		if m := version.mistake; m != nil {
			fmt.Fprintf(text, ", with the mistake `%s` for `%s`", m.replacement, m.original)
		}
		fmt.Fprintf(text, "\n%s\n", w.render(version))
		for _, f := range where(version.filters, func(f *filter) bool { return f.policy != "" }) {
			fmt.Fprintf(text, "---\n%s\n", w.expandPlaceholders(o, f.policy))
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
