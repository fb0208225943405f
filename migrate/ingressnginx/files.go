package ingressnginx

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

func product() framework.Product {
	p := framework.Product{
		Name: "ingress-nginx", Charts: []string{"ingress-nginx", rke2Chart}, Images: []string{"ingress-nginx/controller", controllerBinary},
		TypicalValues: typicalValues,
	}
	common := append(framework.Kinds(nil), framework.SecretKind())
	for _, kind := range allKinds() {
		if !slices.ContainsFunc(common, func(k framework.Kind) bool { return k.Kind == kind.Kind }) {
			p.Kinds = append(p.Kinds, kind)
		}
	}
	return p
}

// AddFiles adds to the migration's input the objects that Kustomize, Flux and Argo CD would deploy from the given files. It returns
// the Helm releases of ingress-nginx that it has found, which the caller can pass to AddReleases.
func (in *Input) AddFiles(files *gitops.Files) []framework.Release {
	// Leave an undefined ${NAME} as it is, because it may be a variable of nginx. The option has no effect if the input uses Flux.
	files.KeepVariables = true
	files.ReportAllSyntaxErrors = true
	frameworkInput, hasController := readFiles(files)
	// A stand-in must never hide the real controller, so it is the last resort.
	if !hasController && !files.WithCluster && files.Mentions("/deploy/static/provider/") {
		files.RemoteObjects = staticManifests
		frameworkInput, _ = readFiles(files)
	}
	for _, document := range files.Documents() {
		in.addDocument(document)
	}
	in.reportUnclaimedValues(files, frameworkInput)
	files.ReportUnexamined()
	in.settings = append(in.settings, files.Settings()...)
	in.variableRestorer = files.Restorer()
	in.findings = append(in.findings, frameworkInput.Findings...)
	return frameworkInput.Releases(product())
}

var typicalValues = lazyregexp.New(`^controller\.(allowSnippetAnnotations|ingressClassResource\.controllerValue|` +
	`config\.((white|deny)list-source-range|global-auth-url|block-cidrs|enable-modsecurity|use-forwarded-headers))=`)

func (in *Input) reportUnclaimedValues(files *gitops.Files, frameworkInput *framework.Input) {
	if files.WithCluster {
		return
	}
	files.ReportUnclaimedValues(frameworkInput, []framework.Product{product()})
	for _, values := range frameworkInput.UnclaimedValues(product()) {
		in.findings = append(in.findings,
			Finding{Level: Different, Subject: values.Object().String(), Message: fmt.Sprintf(framework.UnclaimedValuesMessage, product().Name)})
	}
}

func readFiles(files *gitops.Files) (_ *framework.Input, hasController bool) {
	products := []framework.Product{product()}
	input := framework.NewInput(products)
	files.Read(input)
	files.InlineValues(input)
	hasWorkload := slices.ContainsFunc(files.Documents(), runsController)
	if !hasWorkload && !input.Installs(product()) {
		files.AddUnreferencedValues(input, products)
	} else if !files.WithCluster {
		files.AddWrapperCharts(product())
	}
	return input, hasWorkload || input.Installs(product())
}

func runsController(d gitops.Document) bool {
	var w workload
	return (d.Kind == "Deployment" || d.Kind == "DaemonSet") && json.Unmarshal(d.JSON, &w) == nil && w.asController(Ref{d.Kind, d.Key}) != nil
}

func (in *Input) addDocument(document gitops.Document) {
	ref, added := in.addRaw(document.Raw)
	if !added {
		return
	}
	isController := slices.ContainsFunc(in.controllers, func(c *controller) bool { return c.Key == ref.Key })
	affectsRouting := document.Kind == "Ingress" || isController
	if document.UnreliableReason != "" && affectsRouting {
		in.findings = append(in.findings, Finding{Level: Different, Subject: ref.String(), Message: document.UnreliableReason})
	}
	// Built marks a generated document, such as the output of Kustomize. The line numbers in its errors match no file, so make each error
	// point to the document's source instead.
	if document.Built {
		for i := range in.parseErrors[ref] {
			in.parseErrors[ref][i].Origin = document.Origin
		}
	}
}

// AddReleases adds the objects that the chart would create for each release. It skips releases whose controller is already in the input.
// Do not call it if a cluster is read, because the cluster has the real objects.
func (in *Input) AddReleases(releases []framework.Release) {
	// An assumed release may be another description of a declared one, so it comes second.
	in.addReleases(slices.DeleteFunc(slices.Clone(releases), isAssumed))
	in.addReleases(slices.DeleteFunc(slices.Clone(releases), func(r framework.Release) bool { return !isAssumed(r) }))
}

func isAssumed(r framework.Release) bool { return r.Values.Object().Labels[gitops.AssumedLabel] != "" }

func (in *Input) addReleases(releases []framework.Release) {
	// The loop adds to in.controllers. Compare the releases only with the controllers that the input had before.
	knownControllers := slices.Clone(in.controllers)
	for _, release := range releases {
		helmChart := newChart(release)
		isSameController := func(other *controller) bool {
			if isAssumed(release) {
				return other.flag("controller-class") == helmChart.controllerClass() && other.ingressClassFlag() == helmChart.ingressClass()
			}
			return other.Namespace == helmChart.namespace && other.ingressClassFlag() == helmChart.ingressClass()
		}
		if slices.ContainsFunc(knownControllers, isSameController) {
			continue
		}
		source := release.Values.Object()
		in.findings = append(in.findings, Finding{Level: Alike, Subject: source.String(),
			Message: "the controller's flags, ConfigMaps and Services are derived from these Helm values; pass --kubeconfig to read the real ones"})
		if source.UnreliableReason != "" && len(release.Unread) == 0 {
			in.findings = append(in.findings, Finding{Level: Different, Subject: source.String(), Message: source.UnreliableReason})
		}
		key := snapshot.Key{Namespace: helmChart.namespace, Name: helmChart.controllerName}
		for _, part := range release.Unread {
			if o := obstacleAt(part.Field, part.Message); part.MayRestrict {
				in.unreadParts[key] = append(in.unreadParts[key], o)
			} else {
				in.findings = append(in.findings, Finding{Level: Different, Subject: o.subject, Message: o.message})
			}
		}
		for _, manifest := range helmChart.manifests() {
			objects, _ := manifests.Split(source.Origin, []byte(report.CompactJSON(manifest))) // generated JSON cannot have syntax errors
			for _, raw := range objects {
				raw.Origin = source.Origin
				in.addDocument(gitops.Document{Raw: raw, Built: true})
			}
		}
	}
}

func (in *Input) restoreVariables(r *Report) (*Report, error) {
	restore := cmp.Or(in.variableRestorer, strings.NewReplacer()).Replace
	r.Config = []byte(restore(string(r.Config)))
	r.RBACYAML = []byte(restore(string(r.RBACYAML)))
	if text := report.CompactJSON(r); restore(text) != text {
		// Decoding into the same report keeps the fields that its JSON form lacks.
		if err := json.Unmarshal([]byte(restore(text)), r); err != nil {
			return nil, fmt.Errorf("write the report: %w", err)
		}
	}
	return r, nil
}
