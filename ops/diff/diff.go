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

// Daemon gives a comparison access to the running daemon and its nginx. The daemon pushes hosts, upstreams and certificates to nginx
// as JSON objects. An object's name, such as "host/shop.test", is called its pointer.
type Daemon interface {
	// Object returns the daemon's current version of an object, in the format of luastate.Redacted.
	Object(ctx context.Context, pointer string) ([]byte, error)
	// CheckRegexes compiles the patterns in nginx. It maps each pattern to its error message, or to "" if it is valid.
	CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error)
}

// Compare builds the manifests in folders as the daemon would, and compares the result with the daemon's current state. Like the
// daemon, it adds the plugins, the manifests stored by `headgate apply` and the ACME certificates. An error means that nothing could
// be compared, for example because a folder cannot be read.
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
		if objects, err = acme.ReadOver(a.ACMEDir, objects); err != nil { // otherwise all ACME certificates would be shown as removed
			return diffreport.Report{}, fmt.Errorf("%w; run this as root or as the daemon's user", err)
		}
	}
	report, _, err := compareObjects(ctx, a, objects, daemon, now)
	if unread != nil {
		report.Notes = append(report.Notes, "the manifests of headgate apply cannot be read, and are left out: run this as root or as the daemon's user")
	}
	return report, err
}

// compareObjects builds the Kubernetes objects in s, and returns the differences from the current state and the build result.
func compareObjects(ctx context.Context, a Answer, s *snapshot.Snapshot, daemon Daemon, now time.Time) (diffreport.Report, *compose.Result, error) {
	report := diffreport.Report{Revision: a.Revision, Pushes: []diffreport.Change{}, Reloads: []diffreport.Reload{}, Notes: []string{},
		Problems: diffreport.Problems{New: []admin.Problem{}, Gone: []admin.Problem{}}}
	objects := new(*s)
	// Reuse the daemon's DNS results, health check results and identity providers instead of fetching them again.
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

// readManifests loads the folders. It takes the time at which each object was first seen from the daemon's state directory, because
// the older object wins a conflict.
func read(a Answer, folders []string, now time.Time) (*snapshot.Snapshot, error) {
	s, err := manifests.Read(manifests.Config{Folders: folders, StateDir: a.StateDir}, now)
	if err != nil {
		// The user may lack permission to read the state directory. Continue without it: only conflicts that are decided by age can come out
		// differently.
		if s, err = manifests.Read(manifests.Config{Folders: folders}, now); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// comparison holds the state of one call to Compare.
type comparison struct {
	answer Answer
	daemon Daemon
	report *diffreport.Report
	// fetchCount is the number of calls to fetchObject so far.
	fetched int
}

func (c *comparison) note(format string, args ...any) {
	c.report.Notes = append(c.report.Notes, fmt.Sprintf(format, args...))
}

// build computes the routing model for s with the daemon's options. It adds a note to the report for each input that it cannot reproduce.
func (c *comparison) build(ctx context.Context, s *snapshot.Snapshot, now time.Time) *compose.Result {
	ofConfigMap := c.useConfigMap(ctx, s)
	options := c.answer.Options.Options
	options.ProfileName = nginxconf.ProfileName
	options.Addresses.ByStatus = false // show new IP addresses as served without waiting for the Kubernetes status
	builder := compose.New(options)
	if c.answer.Ways != nil {
		builder.UseWays(c.answer.Ways, nil)
	}
	// The daemon keeps serving the last valid version of a broken object, so this build needs those versions too.
	kept, err := lastgood.Read(c.answer.LastGood)
	if errors.Is(err, fs.ErrPermission) { // other errors need no note: the daemon itself reports a damaged file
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
	// Only nginx can validate regular expressions. Send it the unchecked patterns, then build again with the results.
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

// desiredState renders nginx.conf and encodes the objects to push. It never shrinks nginx's shared memory below its current size.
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

// reportReloads adds each reason for an nginx reload to the report, with details such as the listeners that change.
func (c *comparison) reloads(p plan.Plan, d plan.Desired) {
	for _, reason := range p.Reload {
		detail := ""
		switch reason {
		case plan.NewProfile: // a profile is a set of proxy settings that must be written into nginx.conf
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
		default: // the other reasons need no details
		}
		c.report.Reloads = append(c.report.Reloads, diffreport.Reload{Reason: reason, Detail: detail})
	}
}

// reportPushes adds a readable description of each added, edited and removed object to the report. It skips pages (separately pushed
// pieces of a host's rules), because they are described with their host.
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

// maxFetchedObjects limits how many objects are fetched from the daemon, because each costs a request.
const mostFetched = 500

// fetchObject returns the daemon's version of an object. It returns nil if the limit is reached, the request fails, or the object has
// been removed or no longer has the given hash.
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

// reportProblems adds the problems that would appear and disappear to the report. A problem that only the daemon can detect is not
// reported as gone merely because this build did not find it.
func (c *comparison) problems(now []problem.Problem, orders []claim.Order) {
	want := map[admin.Problem]admin.Problem{}
	for _, p := range now {
		// Skip problems of certificates issued through ACME. The daemon reports those as problems of the ACME order.
		if told := assemble.Problem(p); p.Object.Namespace != claim.IssuedNamespace {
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

// notePendingCertificates adds a note that lists the certificates which ACME has not issued yet, because their effect cannot be shown.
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

// problemKey returns the key by which problems are matched. It drops the file and line, so that the same problem matches in another
// folder. A problem without an object name keeps them, because nothing else identifies it.
func identity(p admin.Problem) admin.Problem {
	if p.Name != "" {
		p.Origin = ""
	}
	return p
}

// subtractProblems returns the problems that are in a but not in b, sorted.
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

// diffLists returns a line "+ x" for each added item and "- y" for each removed item.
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
