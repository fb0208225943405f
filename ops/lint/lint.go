// Package lint gives the verdicts of the admission webhook for files of manifests, with file and line. It asks no cluster: what the
// files refer to and do not hold is assumed to exist. `headgate lint` prints the result.
package lint

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/component/pluginfolder"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/source/manifests"
)

// Stdin is the name of the File that is standard input.
const Stdin = "stdin"

// File is one input.
type File struct {
	Name    string
	Content []byte
}

// Options say which gateway the files are meant for.
type Options struct {
	Config config.Config
	// GatewayClass is ours, unless the files define it.
	GatewayClass string
	// Namespace is that of objects that name none; "" means default.
	Namespace string
	// Checks asks for Report.Paths.
	Checks bool
	// WithProxy calls use with a running proxy for a configuration, or says why there is none. It is only called if one is needed, and
	// may be nil.
	WithProxy func(ctx context.Context, c config.Config, use func(admission.Proxy)) error
}

// Report is the verdict on all files.
type Report struct {
	// Objects counts the Ingresses, routes, Gateways and EdgePolicies that were judged.
	Objects  int       `json:"objects"`
	Errors   int       `json:"errors"`
	Warnings int       `json:"warnings"`
	Findings []Finding `json:"findings"`
	// Notes say what was not judged.
	Notes []string `json:"notes"`
	// Paths are listed on request.
	Paths []routecheck.CheckedPath `json:"paths,omitempty"`
}

// Severity is what the webhook would do.
type Severity string

// An Error is refused, a Warning admitted.
const (
	Error   Severity = "error"
	Warning Severity = "warning"
)

// Finding is one problem with its place.
type Finding struct {
	File string `json:"file"`
	Line int    `json:"line"`
	// Template is the file that Helm has made the object from.
	Template  string   `json:"template,omitempty"`
	Severity  Severity `json:"severity"`
	Kind      string   `json:"kind,omitempty"`
	Namespace string   `json:"namespace,omitempty"`
	Name      string   `json:"name,omitempty"`
	Field     string   `json:"field,omitempty"`
	Reason    string   `json:"reason"`
	Message   string   `json:"message"`
	// Missing is the referenced object that the files lack, if that is the cause.
	Missing problem.Ref `json:"-"`
}

// Run judges the objects as if they were created in the order of the files.
func Run(ctx context.Context, files []File, o Options, now time.Time) Report {
	s := read(files, o.Namespace, now)
	s.Plugins = pluginfolder.Read(ctx, o.Config.PluginDir, o.Config.StateDir, &snapshot.Snapshot{}).Plugins // without their faults
	effective := configmap.Apply(o.Config, s, configmap.Kept{}, nil)
	c := effective.Config
	c.WatchIngressWithoutClass = true // the default class of the cluster is not known
	invalidValues := checkSchemas(s)  // before assume rewrites the references to missing parents
	assumed := assume(s, c, o.GatewayClass)
	settings := admission.Config{Options: assemble.Build(c), StrictPathTypes: c.Webhook.StrictPathTypes}
	verdict, built := admission.New(settings).All(ctx, s, now)
	if len(verdict.Unchecked) > 0 && o.WithProxy != nil {
		err := o.WithProxy(ctx, c, func(proxy admission.Proxy) {
			settings.Proxy = proxy
			verdict, built = admission.New(settings).All(ctx, s, now)
		})
		if err != nil {
			verdict.Unchecked = append(verdict.Unchecked, "no proxy was started: "+err.Error())
		}
	}
	r := Report{Findings: []Finding{}, Notes: []string{}}
	r.count(s, built)
	r.Notes = append(r.Notes, verdict.Unchecked...)
	r.add(files, addSchemaProblems(assumed.apply(verdict.Problems), invalidValues, built))
	if o.Checks {
		r.Paths = routecheck.CheckedPaths(built, func(route *model.Route) bool { return slices.Contains(admission.Kinds(), route.Source.Kind) })
	}
	return r
}

// read joins the files. Of two definitions of one object the first counts.
func read(files []File, namespace string, now time.Time) *snapshot.Snapshot {
	s := &snapshot.Snapshot{}
	byKind := map[string]map[snapshot.Key]snapshot.Object{}
	for _, f := range files {
		set := manifests.ParseIn(namespace, f.Name, f.Content)
		// The fault without a line counts the objects of other kinds, which every chart has.
		s.Faults = append(s.Faults, slices.DeleteFunc(set.Faults, func(fault snapshot.Fault) bool { return fault.Origin == f.Name })...)
		for _, o := range set.Objects {
			m := o.Metadata()
			if first := byKind[o.Kind][m.Key]; first != nil {
				s.Faults = append(s.Faults, snapshot.Fault{Origin: m.Origin, Kind: o.Kind, Key: m.Key,
					Message: first.Metadata().Origin + " defines it already: remove one of the two, or lint them separately"})
				continue
			}
			if now = now.Add(time.Millisecond); m.Created.IsZero() {
				m.Created = now
			}
			if byKind[o.Kind] == nil {
				byKind[o.Kind] = map[snapshot.Key]snapshot.Object{}
			}
			byKind[o.Kind][m.Key] = o.Object
		}
	}
	for _, kind := range snapshot.Kinds() {
		kind.Patch(s, byKind[kind.Name])
	}
	return s
}

// count also names what was not judged, so that a wrong class does not pass for a clean result.
func (r *Report) count(s *snapshot.Snapshot, built *compose.Result) {
	for _, name := range admission.Kinds() {
		kind, _ := snapshot.KindNamed(name)
		for o := range kind.All(s) {
			m := o.Metadata()
			switch _, ours := slices.BinarySearchFunc(built.Served[name], m.Key, snapshot.Key.Compare); {
			case m.Origin == "": // assumed
			case ours, name == snapshot.KindEdgePolicy:
				r.Objects++
			default:
				r.Notes = append(r.Notes, fmt.Sprintf("%s is not judged, because it is meant for another controller; "+
					"name the classes of headgate with --ingress-class and --gateway-class", problem.ObjectOf(name, m)))
			}
		}
	}
}

func (r *Report) add(files []File, problems []problem.Problem) {
	order := map[string]int{}
	lines := map[string]manifests.Lines{}
	for i, f := range slices.Backward(files) {
		order[f.Name] = i
	}
	for _, p := range problems {
		colon := strings.LastIndexByte(p.Object.Origin, ':')
		if colon < 0 { // an object that was assumed, or that only the configuration names
			continue
		}
		file := files[order[p.Object.Origin[:colon]]]
		first, _ := strconv.Atoi(p.Object.Origin[colon+1:]) // manifests has written it
		if _, indexed := lines[file.Name]; !indexed {
			lines[file.Name] = manifests.LinesOf(file.Name, file.Content)
		}
		f := Finding{
			File: file.Name, Line: lines[file.Name].Of(first, p.Field), Template: templateAt(file.Content, first), Severity: Error,
			Field: p.Field, Reason: string(p.Reason), Message: p.Message, Missing: p.Missing,
		}
		if p.Object.Name != "" {
			f.Kind = p.Object.Kind
			f.Namespace = p.Object.Namespace
			f.Name = p.Object.Name
		}
		if p.Warning {
			f.Severity = Warning
			r.Warnings++
		} else {
			r.Errors++
		}
		r.Findings = append(r.Findings, f)
	}
	slices.SortStableFunc(r.Findings, func(a, b Finding) int { return cmp.Or(order[a.File]-order[b.File], a.Line-b.Line) })
}

// templateAt finds the comment that `helm template` writes above the document of a line.
func templateAt(content []byte, line int) string {
	var template []byte
	for text := range bytes.Lines(content) {
		if line--; line < 0 {
			break
		}
		if name, found := bytes.CutPrefix(text, []byte("# Source: ")); found {
			template = name
		} else if bytes.HasPrefix(text, []byte("---")) {
			template = nil
		}
	}
	return string(bytes.TrimSpace(template))
}
