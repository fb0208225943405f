package gitops

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/spelling"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// The "origin" of a document is its file and line, such as "apps/shop.yaml:12".

var (
	// kindLine captures the kind in a YAML line such as `kind: Ingress`, or in single-line JSON such as `{"kind":"Ingress"}`.
	kindLine          = lazyregexp.New(`(?m)(?:^|^\{.*?\b)kind"?:\s*["']?(\w+)`)
	documentSeparator = lazyregexp.New(`(?m)^---(?:[ \t]*(?:#.*)?\n|[ \t]+)`)
	// routingGroup recognizes a route or a policy whose kind is unreadable.
	routingGroup = lazyregexp.New(`(?i)apiVersion\W+((gateway\.)?networking\.k8s\.io|[\w.]*headgate[\w.]*)/`)
)

// findingCollector collects findings about the input files. Each Kustomize build has its own collector. A build may be replaced later,
// for example by one with more Flux variables, and its findings must then be discarded with it.
type findingCollector struct {
	findings []report.Finding
	faults   []snapshot.Fault
	// unreadablePolicies has the texts of policies that could not be read, by their origin.
	unreadablePolicies map[string]string
}

// add records a part of the input that was not examined.
func (collector *findingCollector) add(level report.Level, subject, format string, args ...any) {
	finding := report.Finding{Level: level, Subject: subject, Message: fmt.Sprintf(format, args...), Unexamined: true}
	collector.findings = append(collector.findings, finding)
}

// addMistake records an object that no cluster would accept either.
func (collector *findingCollector) addMistake(origin, format string, args ...any) {
	collector.add(report.NotServed, origin, format, args...)
	collector.faults = append(collector.faults, snapshot.Fault{Origin: origin, Message: fmt.Sprintf(format, args...)})
}

// recordUnreadablePolicy records the text of a document that could not be read, if its kind is a policy that may restrict access. The
// migration cannot tell which routes such a policy protects, so it makes every route that the text mentions fail closed.
func (collector *findingCollector) recordUnreadablePolicy(kind, origin, text string) {
	// Envoy Gateway's BackendTrafficPolicy only tunes traffic, and so cannot restrict access.
	const unknownAPIVersion = ""
	if _, isPolicy := snapshot.ForeignKind(unknownAPIVersion, kind); isPolicy && kind != "BackendTrafficPolicy" {
		collector.merge(findingCollector{unreadablePolicies: map[string]string{origin: text}})
	}
}

func (collector *findingCollector) merge(other findingCollector) {
	collector.findings = append(collector.findings, other.findings...)
	collector.faults = append(collector.faults, other.faults...)
	for origin, text := range other.unreadablePolicies {
		if collector.unreadablePolicies == nil {
			collector.unreadablePolicies = map[string]string{}
		}
		collector.unreadablePolicies[origin] = text
	}
}

type role int

const (
	// foundInFolder is a file that was found in a folder. It may be anything, such as a Helm template.
	foundInFolder role = iota
	// listedAsResource is a resource of a kustomization, so it must contain manifests.
	listedAsResource
)

// kindsIn guesses the kinds in a text that may be invalid YAML.
func kindsIn(content []byte) (all []string) {
	for _, match := range kindLine.FindAllSubmatch(content, -1) {
		all = append(all, string(match[1]))
	}
	return all
}

// parseFile parses each YAML document of a file separately, so that a template or a syntax error affects only that document. It
// also returns the first such error, or nil.
func (f *Files) parseFile(
	file string, content []byte, fileRole role, collector *findingCollector,
) (objects []manifests.Raw, firstFault *snapshot.Fault) {
	name := f.displayName(file)
	isRendered := fileRole == foundInFolder && f.isTemplate(file)
	linesBefore := 0
	documentStart := 0
	separators := documentSeparator.FindAllIndex(content, -1)
	separators = append(separators, []int{len(content), len(content)}) // an empty separator ends the last document
	for _, separator := range separators {
		documentEnd, nextStart := separator[0], separator[1]
		text := content[documentStart:documentEnd]
		origin := fmt.Sprintf("%s:%d", name, linesBefore+1)
		parsed, fault := manifests.SplitPart(name, text, linesBefore)
		// "{{" may also occur in a valid manifest, such as in an alerting rule. So a document counts as a template only if it also has a syntax
		// error, or another sign of a template.
		isHelmTemplate := bytes.Contains(text, []byte("{{")) && (fault != nil || suggestsHelmTemplate(parsed, name, fileRole))
		if isHelmTemplate || fault != nil {
			fault := cmp.Or(fault, &snapshot.Fault{Origin: origin, Message: "this is a template: render it first"})
			firstFault = cmp.Or(firstFault, fault)
			if !isRendered {
				f.recordFault(*fault, text, collector)
			}
		}
		switch {
		case isRendered && (isHelmTemplate || fault != nil):
			f.reportTemplate(origin, text, collector)
		case isHelmTemplate:
			reported := f.reportTemplate(origin, text, collector)
			if !reported && fault != nil {
				f.reportSyntaxError(origin, text, fault, collector)
			}
		case fault != nil:
			f.reportSyntaxError(origin, text, fault, collector)
		case len(parsed) == 0:
			f.reportMissingKind(origin, text, collector)
		case strings.HasPrefix(parsed[0].Kind, sopsValuePrefix):
			if holdsOnlyData(parsed[0]) {
				break
			}
			collector.add(report.Different, origin, "SOPS has encrypted even the kind of this object, so it is left out; "+
				"if it is a route or a policy, pass the output of 'sops decrypt' instead")
		default:
			objects = append(objects, parsed...)
		}
		linesBefore += bytes.Count(content[documentStart:nextStart], []byte("\n"))
		documentStart = nextStart
	}
	return objects, firstFault
}

// recordFault ignores text that is no manifest, because repositories also hold the files of other tools.
func (f *Files) recordFault(fault snapshot.Fault, text []byte, collector *findingCollector) {
	kinds := kindsIn(text)
	isRouting := slices.ContainsFunc(kinds, f.affectsRouting) || routingGroup.Match(text)
	fault.Warning = !isRouting && bytes.Contains(text, []byte("{{")) // Some other tool may render it.
	if isRouting || len(kinds) > 0 && apiVersionLine.Match(text) {
		collector.faults = append(collector.faults, fault)
	}
}

func suggestsHelmTemplate(parsed []manifests.Raw, fileName string, fileRole role) bool {
	lacksRealName := func(o manifests.Raw) bool { return o.Key.Name == "" || strings.Contains(o.Key.String(), "{{") }
	if slices.ContainsFunc(parsed, lacksRealName) {
		return true
	}
	// A file that a kustomization lists is meant to be a manifest. Any other file is a template if it has no object, or if it is in the folder
	// "templates", as in a Helm chart.
	if fileRole != foundInFolder {
		return false
	}
	return len(parsed) == 0 || strings.Contains("/"+fileName, "/templates/")
}

func (f *Files) reportTemplate(origin string, text []byte, collector *findingCollector) bool {
	kinds := kindsIn(text)
	at := slices.IndexFunc(kinds, f.affectsRouting)
	if at >= 0 {
		collector.add(report.NotServed, origin,
			"this %s is a template, and is left out; give the output of 'helm template', or read the cluster", kinds[at])
		collector.recordUnreadablePolicy(kinds[at], origin, string(text))
	}
	return at >= 0
}

func (f *Files) reportSyntaxError(origin string, text []byte, fault *snapshot.Fault, collector *findingCollector) {
	kinds := kindsIn(text)
	if at := slices.IndexFunc(kinds, f.affectsRouting); at >= 0 {
		collector.add(report.NotServed, fault.Origin, "%s; this %s is left out", fault.Message, kinds[at])
		collector.recordUnreadablePolicy(kinds[at], origin, string(text))
	} else if f.ReportAllSyntaxErrors || routingGroup.Match(text) || slices.ContainsFunc(kinds, isRelease) {
		collector.add(report.NotServed, fault.Origin, "%s; this document is left out", fault.Message)
	}
}

// reportMissingKind reports a manifest whose field "kind" is missing or has a misspelt name, as in "Kind: Ingress".
func (f *Files) reportMissingKind(origin string, text []byte, collector *findingCollector) {
	if !bytes.Contains(text, []byte("apiVersion")) && !bytes.Contains(text, []byte("rules")) {
		return
	}
	var fields framework.Map
	if err := yaml.Unmarshal(text, &fields); err != nil || fields["kind"] != nil {
		return
	}
	const noDefaultNamespace = ""
	o := framework.NewObject(origin, fields, noDefaultNamespace)
	hasKnownGroup := o.APIVersion != "" && slices.ContainsFunc(f.input.Kinds(), func(k framework.Kind) bool { return k.Group == o.Group })
	if o.Name != "" && hasKnownGroup || o.Get("spec.rules").Exists() && (o.Name != "" || hasKnownGroup) {
		collector.addMistake(origin, "the object %q has no field kind, so it is left out; add the field, or correct its spelling", o.Name)
		// The kind is probably there under a misspelt key, as in "Kind: SecurityPolicy". So try each top-level string as the kind.
		for _, value := range fields {
			if kind, isText := value.(string); isText {
				collector.recordUnreadablePolicy(kind, origin, string(text))
			}
		}
	}
}

func (f *Files) reportIfMisspelt(d Document, collector *findingCollector) bool {
	const maxTypos = 2
	group, _, grouped := strings.Cut(d.APIVersion, "/")
	if !grouped {
		group = ""
	}
	kinds := append(f.input.Kinds(), framework.Kind{Kind: "Secret"})
	if slices.ContainsFunc(kinds, func(k framework.Kind) bool { return k.Group == group && k.Kind == d.Kind }) {
		return false
	}
	var closest framework.Kind
	fewestTypos := maxTypos + 1
	for _, k := range kinds {
		typos := spelling.Distance(strings.ToLower(d.Kind), strings.ToLower(k.Kind)) + spelling.Distance(group, k.Group)
		// UDPIngress is not a typo of TCPIngress, although the two names differ in only two letters.
		onlyOneIsUDP := strings.Contains(d.Kind, "UDP") != strings.Contains(k.Kind, "UDP")
		otherProtocol := onlyOneIsUDP && typos == maxTypos
		groupOrKindIsRight := k.Group == group || strings.EqualFold(k.Kind, d.Kind) // if both differ, it is probably an unrelated kind
		if typos < fewestTypos && !otherProtocol && groupOrKindIsRight {
			closest = k
			fewestTypos = typos
		}
	}
	if closest.Kind == "" {
		return false
	}
	advice := "kind: " + closest.Kind
	if closest.Group != group {
		advice += " in the group " + closest.Group
	}
	collector.addMistake(d.Origin, "there is no kind %s in apiVersion %s, so %q is left out; did you mean %s?",
		d.Kind, d.APIVersion, d.Key.Name, advice)
	collector.recordUnreadablePolicy(closest.Kind, d.Origin, string(d.JSON))
	return true
}
