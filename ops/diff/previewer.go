package diff

import (
	"context"
	"reflect"
	"runtime/debug"
	"sync"
	"time"

	"headgate/api/diffreport"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
)

// workspaceLifetime is how long a Previewer keeps an unused workspace, which is about as large as the daemon's own builder. It covers the
// pauses in a script, and that between a dry run and the real change.
const workspaceLifetime = time.Minute

// Previewer is like DaemonState.Compare, but keeps its incremental builder for a while, so that a series of small changes does not build
// the whole site again for each. The zero value is ready, and it is safe for concurrent use.
type Previewer struct {
	mu     sync.Mutex // guards the fields below
	idle   *workspace // nil while a comparison uses it. A concurrent comparison then makes its own.
	expiry *time.Timer
}

// Compare reports what would change if the daemon served the given objects, and also returns their build.
func (p *Previewer) Compare(
	ctx context.Context, s DaemonState, objects *snapshot.Snapshot, proxy *luapush.Client,
) (diffreport.Report, *compose.Result, error) {
	return p.compare(ctx, s, objects, inProcessDaemon{Client: proxy, state: s.State}, time.Now())
}

func (p *Previewer) compare(
	ctx context.Context, s DaemonState, objects *snapshot.Snapshot, daemon Daemon, now time.Time,
) (diffreport.Report, *compose.Result, error) {
	c := comparison{current: s.Summary, daemon: daemon, served: &s.State, workspace: p.take()}
	report, result, err := c.run(ctx, objects, now)
	if c.workspace.isReusable {
		p.keep(c.workspace)
	}
	return report, result, err
}

func (p *Previewer) take() *workspace {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.idle
	p.idle = nil
	return w
}

func (p *Previewer) keep(w *workspace) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = w
	if p.expiry != nil {
		p.expiry.Stop()
	}
	p.expiry = time.AfterFunc(workspaceLifetime, func() {
		p.take()
		debug.FreeOSMemory() // A quiet daemon collects its garbage only every two minutes, and returns it more slowly still.
	})
}

// workspace holds the incremental stages of a comparison.
type workspace struct {
	options    compose.Options
	builder    *compose.Builder
	encoder    *luastate.Encoder
	isReusable bool
}

func newWorkspace(options compose.Options) *workspace {
	return &workspace{options: options, builder: compose.New(options), encoder: luastate.NewEncoder()}
}

// Only nginx can validate regular expressions. checkRegexes maps each pattern to its error, or to "".
func (w *workspace) build(objects *snapshot.Snapshot, now time.Time, checkRegexes func([]string) map[string]string) *compose.Result {
	result := w.builder.Build(objects, now)
	if patterns := result.UnvalidatedRegexes; len(patterns) > 0 {
		w.builder.StoreRegexVerdicts(checkRegexes(patterns))
		result = w.builder.Build(objects, now)
	}
	return result
}

// startFromServed leaves in c.workspace a builder that has just built the objects that the daemon serves. It returns false if there is
// none.
//
// A builder remembers last good versions and addresses, so an earlier preview that was never applied could show in this one. A used
// builder is therefore taken only if it ends up in the same state as the daemon's.
func (c *comparison) startFromServed(ctx context.Context, options compose.Options, now time.Time) bool {
	if c.current.Objects == nil || c.current.BuilderState == nil {
		return false
	}
	if w := c.workspace; w != nil && SameOptions(w.options, options) {
		if state, built := c.buildServed(ctx, now); built && c.agreesWithDaemon(state) {
			return true
		}
	}
	c.workspace = newWorkspace(options)
	c.workspace.isReusable = true
	c.workspace.builder.Restore(*c.current.BuilderState)
	_, built := c.buildServed(ctx, now)
	return built
}

// built is false if nginx could not be asked about a regular expression.
func (c *comparison) buildServed(ctx context.Context, now time.Time) (state luastate.State, built bool) {
	built = true
	c.describeHost(c.workspace.builder)
	result := c.workspace.build(c.withDaemonLookups(c.current.Objects), now, func(patterns []string) map[string]string {
		errorByPattern, err := c.daemon.CheckRegexes(ctx, patterns)
		built = err == nil
		return errorByPattern
	})
	return c.workspace.encoder.Encode(result.Model), built
}

func (c *comparison) agreesWithDaemon(state luastate.State) bool {
	isSame := reflect.DeepEqual(c.workspace.builder.PersistentState(), *c.current.BuilderState)
	c.served.EachChange(state, func(old, next *luastate.Object) {
		isSame = isSame && old != nil && next != nil && old.Hash == next.Hash
	})
	return isSame
}
