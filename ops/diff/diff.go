package diff

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/component/acme"
	"headgate/component/pluginfolder"
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/source/lastgood"
	"headgate/sync/source/manifests"
	"headgate/sync/source/manifeststore"
)

// Daemon is what can be asked while comparing.
type Daemon interface {
	// Object gives one object of the daemon as luastate.Redacted writes it.
	Object(ctx context.Context, pointer string) ([]byte, error)
	// CheckRegexes has the proxy compile patterns: an error text or "" for each.
	CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error)
}

// Compare builds the folders as the daemon would, and compares the result with the applied state. An error means that nothing could be
// compared, as when a folder cannot be read.
func Compare(ctx context.Context, a Answer, folders []string, daemon Daemon, now time.Time) (diffreport.Report, error) {
	objects, err := read(a, folders, now)
	if err != nil {
		return diffreport.Report{}, err
	}
	objects = pluginfolder.Read(ctx, a.PluginDir, a.StateDir, objects)
	objects.Clusters = a.Clusters
	objects.ClusterTestNetworks = a.ClusterTestNetworks
	applied, unread := manifeststore.Open(a.StateDir)
	if unread == nil {
		objects = applied.Over(objects)
	}
	if a.ACMEDir != "" {
		if objects, err = acme.ReadOver(a.ACMEDir, objects); err != nil { // without them, all would seem to be removed
			return diffreport.Report{}, fmt.Errorf("%w; run this as root or as the daemon's user", err)
		}
	}
	report, _, err := compareObjects(ctx, a, objects, daemon, now)
	if unread != nil {
		report.Notes = append(report.Notes, "the manifests of headgate apply cannot be read, and are left out: run this as root or as the daemon's user")
	}
	return report, err
}

func compareObjects(ctx context.Context, a Answer, s *snapshot.Snapshot, daemon Daemon, now time.Time) (diffreport.Report, *compose.Result, error) {
	report := diffreport.Report{Revision: a.Revision, Pushes: []diffreport.Change{}, Reloads: []diffreport.Reload{}, Notes: []string{},
		Problems: diffreport.Problems{New: []admin.Problem{}, Gone: []admin.Problem{}}}
	objects := new(*s)
	objects.Resolutions = a.Resolutions
	objects.Verdicts = a.Verdicts
	objects.Providers = a.Providers
	c := comparison{answer: a, daemon: daemon, report: &report}
	if !a.Known {
		c.note("the daemon has not applied anything yet: all of it would be pushed")
	}
	result := c.build(ctx, objects, now)
	desired, err := c.desired(result)
	if err != nil {
		return report, nil, err
	}
	p := plan.Diff(c.applied(), desired)
	c.reloads(p, desired)
	c.pushes(ctx, p.Delta, desired.State, c.references(ctx, desired, result.Model.Settings.DefaultProfile))
	report.Pushes = append(report.Pushes, PortChanges(a.Streams, result.Model.Streams)...)
	c.problems(result.Problems, result.Orders)
	c.noteOrders(objects, result.Orders)
	return report, result, nil
}

// read takes the objects as the daemon would: with the times at which it first saw those that it knows.
func read(a Answer, folders []string, now time.Time) (*snapshot.Snapshot, error) {
	s, err := manifests.Read(manifests.Config{Folders: folders, StateDir: a.StateDir}, now)
	if err != nil {
		// Who may not read the daemon's folder compares anyway; only ties of age may differ.
		if s, err = manifests.Read(manifests.Config{Folders: folders}, now); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// comparison is one Compare.
type comparison struct {
	answer Answer
	daemon Daemon
	report *diffreport.Report
	// fetched counts the questions for objects.
	fetched int
}

func (c *comparison) note(format string, args ...any) {
	c.report.Notes = append(c.report.Notes, fmt.Sprintf(format, args...))
}

func (c *comparison) build(ctx context.Context, s *snapshot.Snapshot, now time.Time) *compose.Result {
	ofConfigMap := c.useConfigMap(ctx, s)
	options := c.answer.Options.Options
	options.ProfileName = nginxconf.ProfileName
	options.Addresses.ByStatus = false // as it will be once the status is written
	builder := compose.New(options)
	if c.answer.Ways != nil {
		builder.UseWays(c.answer.Ways, nil)
	}
	kept, err := lastgood.Read(c.answer.LastGood)
	if errors.Is(err, fs.ErrPermission) { // the daemon reports on a damaged one
		c.note("what the daemon serves in place of broken objects cannot be read, and is not compared: run this as root or as the daemon's user")
	}
	kept.Leases = c.answer.Leases
	if len(s.HTTPRoutes)+len(s.GRPCRoutes)+len(s.TLSRoutes)+len(s.TCPRoutes)+len(s.UDPRoutes) > 0 {
		c.addValidRoutes(&kept.Kept, now)
	}
	builder.Remember(kept)
	builder.RefusePorts(c.answer.RefusedPorts)
	builder.ReportTakenUDP(c.answer.TakenUDP)
	result := builder.Build(s, now)
	if unknown := result.UnknownRegexes; len(unknown) > 0 {
		verdicts, err := c.daemon.CheckRegexes(ctx, unknown)
		if err != nil {
			c.note("%d regular expressions are not validated, and taken for good: %v", len(unknown), err)
			verdicts = map[string]string{}
			for _, pattern := range unknown {
				verdicts[pattern] = ""
			}
		}
		builder.LearnRegexes(verdicts)
		result = builder.Build(s, now)
	}
	known := func(name string) bool {
		return slices.ContainsFunc(s.Resolutions, func(r *snapshot.Resolution) bool { return r.Name == name })
	}
	for _, name := range result.ExternalNames {
		if !known(name) {
			c.note("the external name %s is not resolved: its endpoints are not compared", name)
		}
	}
	if provider.Pending(result.Providers) {
		c.note("an identity provider has not been fetched: its keys and endpoints are not compared")
	}
	return assemble.WithProblems(result, ofConfigMap)
}

func (c *comparison) desired(result *compose.Result) (plan.Desired, error) {
	size := max(result.Model.Settings.StateMemoryBytes, c.answer.StateBytes)
	sized := *result.Model
	sized.Settings.StateMemoryBytes = size
	conf, err := nginxconf.Render(&sized, c.answer.Layout)
	if err != nil {
		return plan.Desired{}, err
	}
	state := luastate.NewEncoder().Encode(result.Model)
	return plan.Desired{Config: conf, State: state, LuaBuild: c.answer.Layout.LuaBuild, StateBytes: size}, nil
}

func (c *comparison) applied() plan.Applied {
	a := c.answer
	return plan.Applied{
		Config: a.Config, Pointers: a.Pointers, Bodies: a.Bodies, Known: a.Known, Revision: a.Revision,
		LuaBuild: a.LuaBuild, Schema: a.Schema, StateBytes: a.StateBytes, MemoryRefused: a.MemoryRefused,
	}
}

func (c *comparison) reloads(p plan.Plan, d plan.Desired) {
	for _, reason := range p.Reload {
		detail := ""
		switch reason {
		case plan.NewProfile:
			var names []string
			for name, hash := range d.Config.Profiles {
				if c.answer.Config.Profiles[name] != hash {
					names = append(names, name)
				}
			}
			slices.Sort(names)
			if d.Config.Limited && !c.answer.Config.Limited {
				names = append(names, "the first concurrency limit")
			}
			detail = strings.Join(names, ", ")
		case plan.HostTLS:
			var names []string
			for _, h := range plan.ChangedHandshakes(c.answer.Config.HostTLS, d.Config.HostTLS) {
				names = append(names, string(h.Name))
			}
			detail = strings.Join(names, ", ")
		case plan.Listener:
			detail = strings.Join(changes(c.answer.Config.Listeners, d.Config.Listeners), ", ")
		case plan.Resize:
			detail = fmt.Sprintf("%d MiB to %d MiB", d.StateBytes>>20, p.StateBytes>>20)
		default: // the reason says it all
		}
		c.report.Reloads = append(c.report.Reloads, diffreport.Reload{Reason: reason, Detail: detail})
	}
}

// pushes turns pointers into objects with words.
func (c *comparison) pushes(ctx context.Context, d plan.Delta, desired luastate.State, references luastate.References) {
	bodies := bodiesOf(desired)
	for _, p := range d.Set {
		if luastate.IsPage(p.Name) {
			continue
		}
		was, exists := c.answer.Pointers[p.Name]
		change := diffreport.Change{Action: diffreport.Add}
		var old *object
		if exists {
			change.Action = diffreport.Edit
			old = c.fetch(ctx, p.Name, was)
		}
		change.Kind, change.Name = words(p.Name)
		if change.Details = []string{}; old != nil || !exists {
			change.Details = describe(old.describe(p.Name, references), objectOf(bodies[p.Name]).describe(p.Name, references))
		}
		c.report.Pushes = append(c.report.Pushes, change)
	}
	for _, pointer := range d.Delete {
		if luastate.IsPage(pointer) {
			continue
		}
		change := diffreport.Change{Action: diffreport.Remove}
		change.Kind, change.Name = words(pointer)
		change.Details = describe(c.fetch(ctx, pointer, c.answer.Pointers[pointer]).describe(pointer, references), nil)
		c.report.Pushes = append(c.report.Pushes, change)
	}
	for _, pointer := range d.TooLarge {
		kind, name := words(pointer)
		c.note("%s %s is too large for the proxy: what it has stays", kind, name)
	}
	slices.SortStableFunc(c.report.Pushes, func(a, b diffreport.Change) int {
		if d := kindRank(a.Kind) - kindRank(b.Kind); d != 0 {
			return d
		}
		return strings.Compare(a.Name, b.Name)
	})
}

// mostFetched bounds the objects that are fetched from the daemon, because each costs a request.
const mostFetched = 500

// fetch gets the daemon's version of an object; nil when it has another one by now, or none.
func (c *comparison) fetch(ctx context.Context, pointer, hash string) *object {
	if c.fetched++; c.fetched > mostFetched {
		if c.fetched == mostFetched+1 {
			c.note("so much changes that only %d objects were looked into", mostFetched)
		}
		return nil
	}
	text, err := c.daemon.Object(ctx, pointer)
	if err != nil {
		return nil
	}
	o := parseObject(text, pointer)
	if o == nil || o.Hash != hash {
		return nil
	}
	return o
}

func bodiesOf(s luastate.State) map[string][]byte {
	bodies := map[string][]byte{}
	for _, o := range s.Objects() {
		bodies[o.Pointer] = o.Body
	}
	return bodies
}

// foundOnlyByDaemon reports whether a problem comes from the daemon's probes or ACME orders, which a build does not repeat.
func foundOnlyByDaemon(p admin.Problem, orders []claim.Order) bool {
	switch problem.Reason(p.Reason) {
	case problem.NodeUnreachable, problem.NodeLeftOut, problem.RouteRefused:
		return true
	case problem.CertificateNotIssued, problem.CertificateNotRenewed:
		return slices.ContainsFunc(orders, func(o claim.Order) bool {
			return o.Object.Kind == p.Kind && o.Object.Namespace == p.Namespace && o.Object.Name == p.Name && o.Field == p.Field
		})
	default:
		return false
	}
}

func (c *comparison) problems(now []problem.Problem, orders []claim.Order) {
	want := map[admin.Problem]admin.Problem{}
	for _, p := range now {
		if told := assemble.Problem(p); p.Object.Namespace != claim.IssuedNamespace { // the daemon tells of the order instead
			want[identity(told)] = told
		}
	}
	have := map[admin.Problem]admin.Problem{}
	for _, p := range c.answer.Problems {
		if _, stays := want[identity(p)]; stays || !foundOnlyByDaemon(p, orders) {
			have[identity(p)] = p
		}
	}
	c.report.Problems.New = missing(want, have)
	c.report.Problems.Gone = missing(have, want)
}

// noteOrders names the certificates that are missing: what they change cannot be shown yet.
func (c *comparison) noteOrders(s *snapshot.Snapshot, orders []claim.Order) {
	secrets, _ := snapshot.KindNamed("Secret")
	var names []string
	for _, o := range orders {
		if secrets.Find(s, claim.IssuedKey(o.Name)) == nil {
			names = append(names, string(o.Name))
		}
	}
	if len(names) > 0 {
		c.note("certificates are still to come from ACME, and are not compared: %s", strings.Join(slices.Compact(names), ", "))
	}
}

// identity leaves out a manifest's location unless the problem has no object, so that the same problem matches in another folder.
func identity(p admin.Problem) admin.Problem {
	if p.Name != "" {
		p.Origin = ""
	}
	return p
}

// missing are those of a that b lacks, in order.
func missing(a, b map[admin.Problem]admin.Problem) []admin.Problem {
	list := []admin.Problem{}
	for key, p := range a {
		if _, there := b[key]; !there {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, func(a, b admin.Problem) int { return strings.Compare(a.Line(), b.Line()) })
	return list
}

// changes are "+ x" and "- y" between two lists.
func changes(before, after []string) []string {
	var lines []string
	add := func(sign string, these, others []string) {
		others = slices.Sorted(slices.Values(others))
		for _, x := range these {
			if _, both := slices.BinarySearch(others, x); !both {
				lines = append(lines, sign+x)
			}
		}
	}
	add("+ ", after, before)
	add("- ", before, after)
	return lines
}
