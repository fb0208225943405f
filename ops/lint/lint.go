// Package lint checks manifest files by the rules of the admission webhook, and reports each problem with its file and line. It does
// not contact a cluster, and assumes that referenced objects exist if the files do not contain them. `headgate lint` prints the
// result.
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

	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/internal/shell"
	"headgate/ops/manifestfiles"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/manifests"
	"headgate/sync/source/pluginfolder"
)

// Stdin is the File.Name of standard input.
const Stdin = manifestfiles.Stdin

// File is a manifest file to check.
type File struct {
	Name    string
	Content []byte
	// Found is set if the file turned up in a search, and so need not be a manifest.
	Found bool
	// Parsed, if not nil, is checked in place of Content, which then only supplies line numbers.
	Parsed *manifests.Set
}

// Options say which gateway the files are meant for.
type Options struct {
	Config config.Config
	// GatewayClass names the class that is assumed to belong to headgate, unless the files define that class themselves.
	GatewayClass string
	// Namespace applies to objects that have no namespace. "" means "default".
	Namespace string
	// Checks makes Run fill in Report.Paths.
	Checks bool
	// WithProxy starts an nginx proxy for the configuration c and passes it to use, or returns why it cannot. Run only calls it if some
	// value cannot be validated without nginx. It may be nil.
	WithProxy func(ctx context.Context, c config.Config, use func(admission.Proxy)) error
}

// Report is the result for all files.
type Report struct {
	// Objects counts the Ingresses, routes, Gateways and EdgePolicies that were checked.
	Objects  int       `json:"objects"`
	Errors   int       `json:"errors"`
	Warnings int       `json:"warnings"`
	Findings []Finding `json:"findings"`
	// Notes list the objects and values that could not be checked.
	Notes []string `json:"notes"`
	// Paths lists the access checks of each URL path. It is only set with Options.Checks.
	Paths   []routecheck.CheckedPath `json:"paths,omitempty"`
	Skipped Skipped                  `json:"skipped,omitzero"`

	judged []problem.Object
}

// Skipped counts the files in searched folders that were not checked.
type Skipped struct {
	Templates int `json:"templates"`
	Encrypted int `json:"encrypted"`
	Others    int `json:"others"`
}

// Severity says how the admission webhook would treat a finding.
type Severity string

// The webhook rejects an object with an Error, and admits an object with a Warning.
const (
	Error   Severity = "error"
	Warning Severity = "warning"
)

// Finding is one problem and its location.
type Finding struct {
	File string `json:"file"`
	Line int    `json:"line"`
	// Template is the Helm template that produced the object.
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

// Run validates the objects as if they were created in the order in which they appear in the files.
func Run(ctx context.Context, files []File, options Options, now time.Time) Report {
	objects := parseFiles(files, options.Namespace, now)
	// Only the plugins are kept, so that errors in their folder are not reported.
	objects.Plugins = pluginfolder.Read(ctx, options.Config.PluginDir, options.Config.StateDir, &snapshot.Snapshot{}).Plugins
	var noLastGoodValues configmap.Kept
	effective := configmap.Apply(options.Config, objects, noLastGoodValues, nil)
	cfg := effective.Config
	cfg.WatchIngressWithoutClass = true // headgate may be the cluster's default class, so check the Ingresses without a class too
	// This must run before addAssumedObjects rewrites references to missing parents.
	invalidValues := checkSchemas(objects)
	placeholders := addAssumedObjects(objects, cfg, options.GatewayClass)
	admissionConfig := admission.Config{Options: routing.BuildOptions(cfg), StrictPathTypes: cfg.Webhook.StrictPathTypes}
	verdict, built := admission.New(admissionConfig).ReviewAll(ctx, objects, now)
	// Only nginx can validate some values, such as regular expressions. If there are any, start nginx and review everything again.
	if len(verdict.Unchecked) > 0 && options.WithProxy != nil {
		err := options.WithProxy(ctx, cfg, func(proxy admission.Proxy) {
			admissionConfig.Proxy = proxy
			verdict, built = admission.New(admissionConfig).ReviewAll(ctx, objects, now)
		})
		if err != nil {
			verdict.Unchecked = append(verdict.Unchecked, "no proxy was started: "+err.Error())
		}
	}
	report := Report{Findings: []Finding{}, Notes: []string{}}
	report.countObjects(objects, built)
	report.Notes = append(report.Notes, verdict.Unchecked...)
	problems := placeholders.adjustProblems(verdict.Problems)
	problems = addSchemaProblems(problems, invalidValues, built)
	report.addFindings(files, problems)
	if options.Checks {
		report.Paths = routecheck.CheckedPaths(built, func(route *model.Route) bool {
			return slices.Contains(admission.Kinds(), route.Source.Kind)
		})
	}
	return report
}

// If an object is defined twice, the first definition wins and the second is reported.
func parseFiles(files []File, namespace string, now time.Time) *snapshot.Snapshot {
	s := &snapshot.Snapshot{}
	createdAt := now
	byKind := map[string]map[snapshot.Key]snapshot.Object{}
	for _, f := range files {
		parsed := f.Parsed
		if parsed == nil {
			parsed = new(manifests.ParseIn(namespace, f.Name, f.Content))
		}
		// The parser summarizes all objects of unrelated kinds, such as Deployments, in one fault. Drop that fault, because every chart has such
		// objects. It is recognized by its Origin, which is only the file name, and not "file:line".
		hasNoLineNumber := func(fault snapshot.Fault) bool { return fault.Origin == f.Name }
		s.Faults = append(s.Faults, slices.DeleteFunc(parsed.Faults, hasNoLineNumber)...)
		for _, o := range parsed.Objects {
			m := o.Metadata()
			if first := byKind[o.Kind][m.Key]; first != nil {
				s.Faults = append(s.Faults, snapshot.Fault{Origin: m.Origin, Kind: o.Kind, Key: m.Key,
					Message: first.Metadata().Origin + " defines it already: remove one of the two, or lint them separately"})
				continue
			}
			// The older object wins a conflict, so assign creation times in file order.
			createdAt = createdAt.Add(time.Millisecond)
			if m.Created.IsZero() {
				m.Created = createdAt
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

// Each object of another controller gets a note, so that a wrong class does not look like a clean result.
func (r *Report) countObjects(s *snapshot.Snapshot, built *compose.Result) {
	for _, name := range admission.Kinds() {
		kind, _ := snapshot.KindNamed(name)
		for o := range kind.All(s) {
			m := o.Metadata()
			if m.Origin == "" { // a placeholder that lint added itself
				continue
			}
			_, ours := slices.BinarySearchFunc(built.ServedObjects[name], m.Key, snapshot.Key.Compare)
			if ours || name == snapshot.KindEdgePolicy { // An EdgePolicy has no class, and is always meant for headgate.
				r.Objects++
				r.judged = append(r.judged, problem.ObjectOf(name, m))
			} else {
				r.Notes = append(r.Notes, fmt.Sprintf("%s was not checked, because it belongs to another controller; to check it, %s",
					problem.ObjectOf(name, m), howToAdopt(s, name)))
			}
		}
	}
}

// A class that the files define wins over the flag that names it.
func howToAdopt(s *snapshot.Snapshot, kind string) string {
	flag := "--gateway-class"
	var controllers []string
	if kind == ingress.Kind {
		flag = "--ingress-class"
		for _, class := range s.IngressClasses {
			if class.Origin != "" {
				controllers = append(controllers, class.Controller)
			}
		}
	} else {
		for _, class := range s.GatewayClasses {
			if class.Origin != "" {
				controllers = append(controllers, string(class.Spec.ControllerName))
			}
		}
	}
	if len(controllers) == 0 {
		return "pass its class with " + flag
	}
	slices.Sort(controllers)
	return fmt.Sprintf("pass --set %s if the files define its class, and otherwise name the class with %s",
		shell.Quote("controllerNames="+strings.Join(slices.Compact(controllers), ",")), flag)
}

func (r *Report) addFindings(files []File, problems []problem.Problem) {
	fileIndex := map[string]int{}
	fieldLinesByFile := map[string]manifests.Lines{} // finds the line of a field; filled on first use
	templatesByFile := map[string][]string{}
	// Iterate backwards, so that the first of two files with the same name wins.
	for i, f := range slices.Backward(files) {
		fileIndex[f.Name] = i
	}
	for _, p := range problems {
		fileName, lineText, isFromFile := strings.CutLast(p.Object.Origin, ":")
		if !isFromFile { // a placeholder, or an object that only the configuration names
			continue
		}
		file := files[fileIndex[fileName]]
		objectLine, _ := strconv.Atoi(lineText) // the parser always writes a valid number
		if _, indexed := fieldLinesByFile[file.Name]; !indexed {
			fieldLinesByFile[file.Name] = manifests.LinesOf(file.Name, file.Content)
			templatesByFile[file.Name] = templatesByLine(file.Content)
		}
		templates := templatesByFile[file.Name]
		fieldLine := fieldLinesByFile[file.Name].Of(objectLine, p.Field)
		f := Finding{
			File: file.Name, Line: fieldLine, Template: templates[min(objectLine, len(templates)-1)], Severity: Error,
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
	slices.SortStableFunc(r.Findings, func(a, b Finding) int { return cmp.Or(fileIndex[a.File]-fileIndex[b.File], a.Line-b.Line) })
}

// templatesByLine returns the Helm template of each line, with lines counted from 1. `helm template` starts each YAML document with a
// comment such as "# Source: chart/templates/ingress.yaml".
func templatesByLine(content []byte) []string {
	templates := []string{""}
	template := ""
	for text := range bytes.Lines(content) {
		if name, found := bytes.CutPrefix(text, []byte("# Source: ")); found {
			template = string(bytes.TrimSpace(name))
		} else if bytes.HasPrefix(text, []byte("---")) {
			template = ""
		}
		templates = append(templates, template)
	}
	return templates
}
