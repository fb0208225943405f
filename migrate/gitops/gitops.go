// Package gitops reads files as Kustomize, Flux and Argo CD would deploy them: with their namespaces, patches and variables. It says
// what it cannot follow, such as a template of Helm. It is handed the files, and reads none.
package gitops

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/migrate/frame"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// Files collects texts. The zero value is ready.
type Files struct {
	// Namespace is that of the objects that get none otherwise.
	Namespace string
	// Variables are the values of ${NAME} that the user knows. They win over those of the files.
	Variables map[string]string

	content map[string][]byte
	order   []string
	in      *frame.Input
	// known are the variables of the ConfigMaps that Flux names, and standIns replace those that have no value.
	known, standIns map[string]string
	used            map[string]bool
	flux            bool
	// uses are the ways in which a file is deployed. A patch has an entry without any.
	uses    map[string][]use
	entered map[string]bool // folders with a kustomization that something names
	places  map[*frame.Object]place
}

// place is where an object was read.
type place struct {
	file      string
	variables map[string]string
}

// Add keeps a file.
func (f *Files) Add(name string, content []byte) {
	if name = path.Clean(name); f.content == nil {
		f.content = map[string][]byte{}
	}
	if _, known := f.content[name]; !known {
		f.content[name], f.order = content, append(f.order, name)
	}
}

// Read adds the objects to in. Variables without a value get stand-ins, which the result turns back.
func (f *Files) Read(in *frame.Input) *strings.Replacer {
	f.in = in
	f.uses = map[string][]use{}
	f.entered = map[string]bool{}
	f.used = map[string]bool{}
	f.places = map[*frame.Object]place{}
	f.chooseStandIns()
	f.follow()
	for _, name := range f.order {
		if !f.matters(f.content[name]) || isKustomization(name) {
			continue
		}
		uses, named := f.uses[name]
		if !named && f.kustomizationIn(path.Dir(name)) != "" {
			if slices.ContainsFunc(kindsIn(f.content[name]), f.routes) {
				f.say(report.Alike, name, "the kustomization of its folder does not list it, so it is left out")
			}
			continue
		}
		if !named {
			uses = []use{{}}
		}
		for _, u := range nearest(uses) {
			f.readFile(name, u)
		}
	}
	return f.restorer()
}

func (f *Files) say(level report.Level, subject, format string, args ...any) {
	finding := report.Finding{Level: level, Subject: subject, Message: fmt.Sprintf(format, args...)}
	if !slices.ContainsFunc(f.in.Findings, func(other report.Finding) bool { return other.Subject == subject && other.Message == finding.Message }) {
		f.in.Findings = append(f.in.Findings, finding)
	}
}

var (
	kindLine  = regexp.MustCompile(`\bkind"?:\s*["']?(\w+)`)
	topKind   = regexp.MustCompile(`(?m)^kind:\s*["']?(\w+)`)
	separator = regexp.MustCompile(`(?m)^---.*\n`)
)

func kindsIn(content []byte) (all []string) {
	for _, found := range topKind.FindAllSubmatch(content, -1) {
		all = append(all, string(found[1]))
	}
	return all
}

// matters saves parsing most files of a repository.
func (f *Files) matters(content []byte) bool {
	return slices.ContainsFunc(kindLine.FindAllSubmatch(content, -1), func(found [][]byte) bool {
		kind := strings.TrimSuffix(string(found[1]), "List")
		return kind == "Secret" || f.in.Reads(kind)
	})
}

// routes reports whether objects of a kind decide how requests are served.
func (f *Files) routes(kind string) bool {
	return f.in.Reads(kind) && !slices.Contains(strings.Fields(
		"ConfigMap Deployment DaemonSet Service EndpointSlice Namespace Certificate HelmRelease OCIRepository HelmChart HelmChartConfig Application"), kind)
}

// readFile reads each document by itself, so that a template or a mistake costs only that one.
func (f *Files) readFile(name string, u use) {
	content := f.substitute(f.content[name], u.variables)
	line := 0
	ends := append(separator.FindAllIndex(content, -1), []int{len(content), len(content)})
	start := 0
	for _, end := range ends {
		document := content[start:end[0]]
		if f.matters(document) {
			f.readDocument(name, line, document, u)
		}
		line, start = line+bytes.Count(content[start:end[1]], []byte("\n")), end[1]
	}
}

func (f *Files) readDocument(name string, linesBefore int, document []byte, u use) {
	objects, fault := manifests.Split(name, append(bytes.Repeat([]byte("\n"), linesBefore), document...))
	braces := bytes.Contains(document, []byte("{{"))
	template := braces && (fault != nil || len(objects) == 0 || strings.Contains("/"+name, "/templates/") ||
		slices.ContainsFunc(objects, func(o manifests.Raw) bool { return o.Key.Name == "" || strings.Contains(o.Key.String(), "{{") }))
	if fault != nil || template {
		f.leaveOut(fmt.Sprintf("%s:%d", name, linesBefore+1), document, fault)
		return
	}
	for _, raw := range objects {
		manifest := frame.Map{}
		if json.Unmarshal(raw.JSON, &manifest) != nil {
			continue // Split has found a mapping
		}
		o := frame.NewObject(raw.Origin, manifest, cmp.Or(u.fallback, f.Namespace))
		for _, p := range u.patches {
			o = f.patch(o, p, u)
		}
		o.Namespace = cmp.Or(u.namespace, o.Namespace)
		if u.rewired != "" && (o.Kind == "Gateway" || slices.Contains(frame.RouteKinds(), o.Kind)) {
			o.Get("metadata.name").Close("the replacements or transformers of %s may attach a policy to it; give the output of 'kubectl kustomize'", u.rewired)
		}
		if !o.Annotation(frame.FromAnnotation).Exists() && f.routes(o.Kind) {
			f.noteStandIns(string(raw.JSON))
		}
		f.places[o] = place{name, u.variables}
		f.in.Add(o)
	}
}

func (f *Files) leaveOut(origin string, document []byte, fault *snapshot.Fault) {
	kinds := slices.DeleteFunc(kindsIn(document), func(kind string) bool { return !f.routes(kind) })
	switch {
	case len(kinds) == 0:
		return
	case bytes.Contains(document, []byte("{{")):
		f.say(report.NotServed, origin, "this %s is a template, and is left out; give the output of 'helm template', or read the cluster", kinds[0])
	default:
		f.say(report.NotServed, fault.Origin, "%s; this %s is left out", fault.Message, kinds[0])
	}
	if _, policy := snapshot.ForeignKind("", kinds[0]); policy && kinds[0] != "BackendTrafficPolicy" {
		f.in.Unreadable[origin] = string(document)
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
