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
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/lastgood"
	"headgate/sync/source/manifests"
	"headgate/sync/source/manifeststore"
	"headgate/sync/source/pluginfolder"
)

// Daemon gives a comparison access to the running daemon and its nginx.
type Daemon interface {
	// Object returns the daemon's current version of an object, in the format of luastate.Redacted.
	Object(ctx context.Context, pointer string) ([]byte, error)
	// CheckRegexes compiles the patterns in nginx. It maps each pattern to its error message, or to "" if it is valid.
	CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error)
}

// Compare builds the manifests in folders as the daemon would, and compares the result with current, the state that the daemon has applied
// to nginx. Like the daemon, Compare adds the plugins, the manifests stored by `headgate apply` and the ACME certificates. An error means
// that nothing could be compared, for example because a folder cannot be read.
func Compare(ctx context.Context, current Applied, folders []string, daemon Daemon, now time.Time) (diffreport.Report, error) {
	objects, err := readManifests(current, folders, now)
	if err != nil {
		return diffreport.Report{}, err
	}
	objects = pluginfolder.Read(ctx, current.PluginDir, current.StateDir, objects)
	// Manifest folders do not contain the endpoints of other clusters, so take them from the daemon.
	objects.Clusters = current.Clusters
	objects.ClusterTestNetworks = current.ClusterTestNetworks
	store, storeErr := manifeststore.Open(current.StateDir)
	if storeErr == nil {
		objects = store.Over(objects)
	}
	if current.ACMEDir != "" {
		objects, err = acme.WithStoredCertificates(current.ACMEDir, objects)
		if err != nil { // Continuing would show all ACME certificates as removed.
			return diffreport.Report{}, fmt.Errorf("%w; run this as root or as the daemon's user", err)
		}
	}
	report, _, err := (&comparison{current: current, daemon: daemon}).run(ctx, objects, now)
	if storeErr != nil {
		report.Notes = append(report.Notes,
			"the manifests of headgate apply cannot be read, and are left out: run this as root or as the daemon's user")
	}
	return report, err
}

func (c *comparison) run(ctx context.Context, s *snapshot.Snapshot, now time.Time) (diffreport.Report, *compose.Result, error) {
	current := c.current
	report := diffreport.Report{Revision: current.Revision, Pushes: []diffreport.Change{}, Reloads: []diffreport.Reload{}, Notes: []string{},
		Problems: diffreport.Problems{New: []admin.Problem{}, Gone: []admin.Problem{}}}
	c.report = &report
	buildInput := c.withDaemonLookups(s)
	if !current.Known {
		c.addNote("the daemon has not applied anything yet: everything would be pushed")
	}
	result := c.build(ctx, buildInput, now)
	desired, err := c.desiredState(result)
	if err != nil {
		return report, nil, err
	}
	updatePlan := plan.Diff(c.appliedState(), desired)
	c.reportReloads(updatePlan, desired)
	references := c.references(ctx, desired, result.Model.Settings.DefaultProfile)
	c.reportPushes(ctx, updatePlan.Delta, desired.State, references)
	report.Pushes = append(report.Pushes, PortChanges(current.Streams, result.Model.Streams)...)
	c.reportProblems(result.Problems, result.CertificateOrders)
	c.notePendingCertificates(buildInput, result.CertificateOrders)
	return report, result, nil
}

// withDaemonLookups returns a copy of s with the daemon's DNS results, health check results and identity providers, so that a comparison
// does not fetch them again.
func (c *comparison) withDaemonLookups(s *snapshot.Snapshot) *snapshot.Snapshot {
	s = new(*s)
	s.Resolutions = c.current.Resolutions
	s.HealthCheckResults = c.current.HealthCheckResults
	s.Providers = c.current.Providers
	return s
}

// The time at which each object was first seen comes from the daemon's state directory, because the older object wins a conflict.
func readManifests(current Applied, folders []string, now time.Time) (*snapshot.Snapshot, error) {
	s, err := manifests.Read(manifests.Config{Folders: folders, StateDir: current.StateDir}, now)
	if err != nil {
		// The user may lack permission to read the state directory. Continue without it: only conflicts that are decided by age can come out
		// differently.
		s, err = manifests.Read(manifests.Config{Folders: folders}, now)
		if err != nil {
			return nil, err
		}
	}
	return s, nil
}

type comparison struct {
	current    Applied
	daemon     Daemon
	report     *diffreport.Report
	fetchCount int
	// served is set only inside the daemon, by a Previewer. workspace may then be that of its previous comparison.
	served    *luastate.State
	workspace *workspace
}

func (c *comparison) addNote(format string, args ...any) {
	c.report.Notes = append(c.report.Notes, fmt.Sprintf(format, args...))
}

func (c *comparison) build(ctx context.Context, objects *snapshot.Snapshot, now time.Time) *compose.Result {
	configMapProblems := c.useConfigMap(ctx, objects)
	// JSON cannot hold the function ProfileName.
	options := c.current.Options.Options
	options.ProfileName = nginxconf.ProfileName
	// The daemon serves a new load balancer address only after it has written the address to the object's status. This build writes no status,
	// so it would wait forever.
	options.Addresses.WaitsForStatus = false
	if c.served == nil || !c.startFromServed(ctx, options, now) {
		c.workspace = newWorkspace(options)
		c.restoreDaemonState(c.workspace.builder, objects, now)
	}
	result := c.workspace.build(objects, now, func(patterns []string) map[string]string { return c.validateRegexes(ctx, patterns) })
	c.noteUnfetchedInputs(objects, result)
	return routing.WithProblems(result, configMapProblems)
}

func (c *comparison) restoreDaemonState(builder *compose.Builder, objects *snapshot.Snapshot, now time.Time) {
	// The daemon keeps serving the last valid version of a broken object, so this build needs those versions too.
	lastGood, err := lastgood.Read(c.current.LastGoodFile)
	if errors.Is(err, fs.ErrPermission) { // other errors need no note: the daemon itself reports a damaged file
		c.addNote(
			"the last good versions of invalid objects cannot be read, so they are not compared: run this as root or as the daemon's user")
	}
	lastGood.Leases = c.current.Leases // A lease holds the IP addresses of a load balancer, which must stay the same in this build.
	// Of the Gateway API routes, lastGood has only those that are already broken. But the new manifests may break a route that is valid today,
	// and the daemon would then keep serving today's version. So add the valid routes as last good versions too.
	routeCount := len(objects.HTTPRoutes) + len(objects.GRPCRoutes) + len(objects.TLSRoutes) + len(objects.TCPRoutes) + len(objects.UDPRoutes)
	if routeCount > 0 {
		c.addValidRoutes(&lastGood.Kept, now)
	}
	builder.Restore(lastGood)
	c.describeHost(builder)
}

func (c *comparison) describeHost(builder *compose.Builder) {
	if c.current.PodReachability != nil {
		builder.SetReachability(c.current.PodReachability, nil) // without the problems that the daemon has found with nodes
	}
	builder.RefusePorts(c.current.RefusedPorts)
	builder.ReportTakenUDP(c.current.TakenUDP)
}

// If nginx cannot be asked, all patterns count as valid.
func (c *comparison) validateRegexes(ctx context.Context, patterns []string) map[string]string {
	errorByPattern, err := c.daemon.CheckRegexes(ctx, patterns)
	if err == nil {
		return errorByPattern
	}
	c.workspace.isReusable = false // Its builder would remember the assumption.
	c.addNote("%d regular expressions could not be validated, and are assumed to be valid: %v", len(patterns), err)
	allValid := map[string]string{}
	for _, pattern := range patterns {
		allValid[pattern] = ""
	}
	return allValid
}

func (c *comparison) noteUnfetchedInputs(objects *snapshot.Snapshot, result *compose.Result) {
	isResolved := map[string]bool{}
	for _, r := range objects.Resolutions {
		isResolved[r.Name] = true
	}
	for _, name := range result.ExternalNames {
		if !isResolved[name] {
			c.addNote("the external name %s is not resolved: its endpoints are not compared", name)
		}
	}
	if provider.Pending(result.IdentityProviders) {
		c.addNote("an identity provider has not been fetched: its keys and endpoints are not compared")
	}
}

// nginx's shared memory never shrinks below its current size.
func (c *comparison) desiredState(result *compose.Result) (plan.Desired, error) {
	size := max(result.Model.Settings.StateMemoryBytes, c.current.StateBytes)
	sized := *result.Model
	sized.Settings.StateMemoryBytes = size
	conf, err := nginxconf.Render(&sized, c.current.Layout)
	if err != nil {
		return plan.Desired{}, err
	}
	state := c.workspace.encoder.Encode(result.Model)
	return plan.Desired{Config: conf, State: state, LuaBuild: c.current.Layout.LuaBuild, StateBytes: size}, nil
}

func (c *comparison) appliedState() plan.Applied {
	current := c.current
	return plan.Applied{
		Config: current.Config, Pointers: current.Pointers, Bodies: current.BodySizesByHash, Known: current.Known, Revision: current.Revision,
		LuaBuild: current.LuaBuild, Schema: current.Schema, StateBytes: current.StateBytes, DictWasFull: current.MemoryRefused,
	}
}

func (c *comparison) reportReloads(updatePlan plan.Plan, desired plan.Desired) {
	for _, reason := range updatePlan.Reload {
		detail := ""
		switch reason {
		case plan.NewProfile:
			var names []string
			for name, hash := range desired.Config.Profiles {
				if c.current.Config.Profiles[name] != hash {
					names = append(names, name)
				}
			}
			slices.Sort(names)
			// The first concurrency limit adds locations to nginx.conf, and sets Limited. The plan uses the reason NewProfile for that reload too.
			if desired.Config.Limited && !c.current.Config.Limited {
				names = append(names, "the first concurrency limit")
			}
			detail = strings.Join(names, ", ")
		case plan.HostTLS:
			var names []string
			for _, h := range plan.ChangedHandshakes(c.current.Config.HostTLS, desired.Config.HostTLS) {
				names = append(names, string(h.Name))
			}
			detail = strings.Join(names, ", ")
		case plan.Listener:
			detail = strings.Join(diffLists(c.current.Config.Listeners, desired.Config.Listeners), ", ")
		case plan.Resize:
			oldMiB, newMiB := desired.StateBytes>>20, updatePlan.StateBytes>>20
			detail = fmt.Sprintf("%d MiB to %d MiB", oldMiB, newMiB)
		default:
		}
		c.report.Reloads = append(c.report.Reloads, diffreport.Reload{Reason: reason, Detail: detail})
	}
}

// The rules of a large host are pushed as separate objects, called pages. reportPushes skips the pages, because it describes their rules
// together with the host.
func (c *comparison) reportPushes(ctx context.Context, delta plan.Delta, desired luastate.State, references luastate.References) {
	for _, pushed := range delta.SetPointers {
		if luastate.IsPage(pushed.Name) {
			continue
		}
		oldHash, exists := c.current.Pointers[pushed.Name]
		change := diffreport.Change{Action: diffreport.Add}
		var old *object
		if exists {
			change.Action = diffreport.Edit
			old = c.fetchObject(ctx, pushed.Name, oldHash)
		}
		change.Kind, change.Name = displayName(pushed.Name)
		change.Details = []string{}
		fetchFailed := exists && old == nil // The edit is then reported without details.
		if !fetchFailed {
			oldParts := old.parts(pushed.Name, references)
			newParts := objectOf(desired.Find(pushed.Name).Body).parts(pushed.Name, references)
			change.Details = diffParts(oldParts, newParts)
		}
		c.report.Pushes = append(c.report.Pushes, change)
	}
	for _, pointer := range delta.DeletePointers {
		if luastate.IsPage(pointer) {
			continue
		}
		change := diffreport.Change{Action: diffreport.Remove}
		change.Kind, change.Name = displayName(pointer)
		old := c.fetchObject(ctx, pointer, c.current.Pointers[pointer])
		change.Details = diffParts(old.parts(pointer, references), nil)
		c.report.Pushes = append(c.report.Pushes, change)
	}
	for _, pointer := range delta.TooLarge {
		kind, name := displayName(pointer)
		c.addNote("%s %s is too large for the proxy: the proxy keeps the previous version", kind, name)
	}
	slices.SortStableFunc(c.report.Pushes, func(a, b diffreport.Change) int {
		if d := kindRank(a.Kind) - kindRank(b.Kind); d != 0 {
			return d
		}
		return strings.Compare(a.Name, b.Name)
	})
}

// maxFetchedObjects limits how many objects are fetched from the daemon, because each costs a request.
const maxFetchedObjects = 500

func (c *comparison) fetchObject(ctx context.Context, pointer, hash string) *object {
	c.fetchCount++
	if c.fetchCount > maxFetchedObjects {
		if isFirstSkipped := c.fetchCount == maxFetchedObjects+1; isFirstSkipped {
			c.addNote("there are too many changes, so only %d objects were compared in detail", maxFetchedObjects)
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

// foundOnlyByDaemon reports whether a problem comes from the daemon's probes or ACME orders, which a build does not repeat.
func foundOnlyByDaemon(p admin.Problem, orders []claim.Order) bool {
	switch problem.Reason(p.Reason) {
	case problem.NodeUnreachable, problem.NodeLeftOut, problem.RouteRefused:
		return true
	case problem.CertificateNotIssued, problem.CertificateNotRenewed:
		// The problem stays as long as its object still orders the certificate.
		return slices.ContainsFunc(orders, func(o claim.Order) bool {
			sameObject := o.Object.Kind == p.Kind && o.Object.Namespace == p.Namespace && o.Object.Name == p.Name
			return sameObject && o.Field == p.Field
		})
	default:
		return false
	}
}

func (c *comparison) reportProblems(built []problem.Problem, orders []claim.Order) {
	after := map[admin.Problem]admin.Problem{}
	for _, p := range built {
		// ACME certificates enter the build as Secrets in a made-up namespace. Skip their problems, which the daemon reports on the
		// object that has ordered the certificate.
		if p.Object.Namespace != claim.IssuedNamespace {
			converted := assemble.Problem(p)
			after[problemKey(converted)] = converted
		}
	}
	before := map[admin.Problem]admin.Problem{}
	// Only the daemon can detect some problems, such as an unreachable node. If this build lacks such a problem, that does not mean that the
	// problem is gone. So leave it out of before, unless this build has found it too.
	for _, p := range c.current.Problems {
		_, foundAgain := after[problemKey(p)]
		if foundAgain || !foundOnlyByDaemon(p, orders) {
			before[problemKey(p)] = p
		}
	}
	c.report.Problems.New = subtractProblems(after, before)
	c.report.Problems.Gone = subtractProblems(before, after)
}

func (c *comparison) notePendingCertificates(s *snapshot.Snapshot, orders []claim.Order) {
	secretKind, _ := snapshot.KindNamed("Secret")
	var names []string
	for _, o := range orders {
		if secretKind.Find(s, claim.IssuedKey(o.Name)) == nil {
			names = append(names, string(o.Name))
		}
	}
	if len(names) > 0 {
		c.addNote("ACME has not issued these certificates yet, so they are not compared: %s", strings.Join(slices.Compact(names), ", "))
	}
}

// The file and line are dropped, so that the same problem matches in another folder. A problem without an object name keeps them, because
// nothing else identifies it.
func problemKey(p admin.Problem) admin.Problem {
	if p.Name != "" {
		p.Origin = ""
	}
	return p
}

func subtractProblems(a, b map[admin.Problem]admin.Problem) []admin.Problem {
	list := []admin.Problem{}
	for key, p := range a {
		if _, found := b[key]; !found {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, func(a, b admin.Problem) int { return strings.Compare(a.Line(), b.Line()) })
	return list
}

func diffLists(before, after []string) []string {
	var lines []string
	addMissingFromOthers := func(sign string, these, others []string) {
		others = slices.Sorted(slices.Values(others))
		for _, x := range these {
			if _, both := slices.BinarySearch(others, x); !both {
				lines = append(lines, sign+x)
			}
		}
	}
	addMissingFromOthers("+ ", after, before)
	addMissingFromOthers("- ", before, after)
	return lines
}
