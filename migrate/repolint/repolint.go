// Package repolint lints the folders of a repository as Kustomize, Flux and Argo CD would deploy them. It does no I/O.
package repolint

import (
	"bytes"
	"context"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
	"headgate/ops/lint"
	"headgate/sync/source/manifests"
)

var (
	gkeAnnotation = lazyregexp.New(`"(networking\.gke\.io/|ingress\.gcp\.kubernetes\.io/|kubernetes\.io/ingress\.global-static-ip-name")`)
	classSetting  = lazyregexp.New(`"(ingressClassName|kubernetes\.io/ingress\.class)"`)
)

type linter struct {
	repository *gitops.Files
	restore    *strings.Replacer
	// named holds the absolute paths of the files that are checked as they are written.
	named map[string]bool
	lines map[string]manifests.Lines
}

// Run checks the files. It adds those that were found by a search to repository, which must be empty.
func Run(ctx context.Context, repository *gitops.Files, files []lint.File, options lint.Options, now time.Time) lint.Report {
	firstFound := slices.IndexFunc(files, func(f lint.File) bool { return f.Found })
	if firstFound < 0 {
		return lint.Run(ctx, files, options, now)
	}
	l := &linter{repository: repository, named: map[string]bool{}, lines: map[string]manifests.Lines{}}
	var named []lint.File
	for _, f := range files {
		if f.Found {
			repository.Add(f.Name, f.Content)
		} else {
			named = append(named, f)
			l.named[l.absolute(f.Name)] = true
		}
	}
	repository.ReadUnlisted, repository.AssumeDefaults = true, true
	input := framework.NewInput(nil)
	l.restore = repository.Read(input)
	documents := slices.DeleteFunc(repository.Documents(), l.isSkipped)
	variants := separateVariants(documents)
	lendReferenced(variants, documents, named, options)
	reports := lint.RunEach(ctx, len(variants), func(i int) []lint.File {
		// The order of the arguments decides which object is the older one.
		return slices.Concat(named[:firstFound], l.parse(variants[i].documents), named[firstFound:])
	}, options, now)
	for i, v := range variants {
		l.excuseVariables(reports[i].Findings, v.documents)
	}
	merged := lint.Merge(slices.Insert(reports, 0, l.reportReading(input.Findings)))
	l.restoreVariables(&merged)
	merged.Skipped.Templates, merged.Skipped.Encrypted, merged.Skipped.Others = repository.CountSkipped()
	return merged
}

func (l *linter) absolute(name string) string {
	if path.IsAbs(name) {
		return name
	}
	return path.Join(l.repository.WorkDir, name)
}

func (l *linter) isSkipped(d gitops.Document) bool {
	name, _ := l.repository.Source(d)
	isValues := d.APIVersion == "" && d.Key.Name == "" // Some charts have a value called "kind".
	if isValues || l.named[l.absolute(name)] || d.IsEncrypted() || d.Kind == "Secret" && l.hasVariable(string(d.JSON)) {
		return true
	}
	object, faults := d.Read()
	return object == nil && len(faults) == 0
}

func (l *linter) reportReading(findings []report.Finding) (r lint.Report) {
	for _, fault := range l.repository.Faults() {
		f := lint.Finding{Severity: lint.Error, Reason: string(problem.UnreadableInput), Message: fault.Message}
		f.File, f.Line = splitOrigin(fault.Origin)
		if fault.Warning {
			f.Severity = lint.Warning
		}
		r.Findings = append(r.Findings, f)
	}
	for _, f := range findings {
		if f.Unexamined && f.Level == report.Different {
			r.Notes = append(r.Notes, f.Subject+": "+f.Message)
		}
	}
	return r
}

func splitOrigin(origin string) (file string, line int) {
	colon := strings.LastIndexByte(origin, ':')
	if line, err := strconv.Atoi(origin[colon+1:]); colon >= 0 && err == nil {
		return origin[:colon], line
	}
	return origin, 1
}

// parse decodes the documents anew for each run, because lint.Run changes the objects.
func (l *linter) parse(documents []gitops.Document) (files []lint.File) {
	for _, d := range documents {
		name, content := l.repository.Source(d)
		if filled := l.fillInNumbers(d.JSON); d.Built || !bytes.Equal(filled, d.JSON) {
			d.JSON = filled
			if _, indexed := l.lines[name]; !indexed {
				l.lines[name] = manifests.LinesOf(name, content)
			}
			_, line := splitOrigin(d.Origin)
			d.Raw = l.lines[name].Place(d.Raw, name, line)
		}
		set := d.Parse()
		for _, o := range set.Objects {
			assumeClassOfGKE(o.Object, d.JSON)
		}
		if d.Kind == "Secret" { // Repositories hold stand-ins for secret values, which a plugin or a person replaces.
			for i := range set.Faults {
				set.Faults[i].Warning = true
			}
		}
		files = append(files, lint.File{Name: name, Content: content, Parsed: &set})
	}
	return files
}

// On GKE, an Ingress without a class belongs to Google's load balancer, which often stands in front of the cluster's own controller.
func assumeClassOfGKE(o snapshot.Object, manifest []byte) {
	if ingress, isIngress := o.(*snapshot.Ingress); isIngress && gkeAnnotation.Match(manifest) && !classSetting.Match(manifest) {
		ingress.Spec.IngressClassName = new("gce")
	}
}
