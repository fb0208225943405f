package ingressnginx

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// product tells the frame which kinds and which chart belong to ingress-nginx.
func product() framework.Product {
	p := framework.Product{Name: "ingress-nginx", Charts: []string{"ingress-nginx"}, Images: []string{"ingress-nginx/controller", program}}
	common := append(framework.Kinds(nil), framework.SecretKind())
	for _, own := range allKinds() {
		if !slices.ContainsFunc(common, func(k framework.Kind) bool { return k.Kind == own.Kind }) {
			p.Kinds = append(p.Kinds, own)
		}
	}
	return p
}

// AddFiles adds the objects that Kustomize, Flux and Argo CD would deploy from some files. It returns the Helm releases of ingress-nginx
// among them, for AddReleases.
func (in *Input) AddFiles(files *gitops.Files) []framework.Release {
	files.KeepVariables = true
	files.ReportAllSyntaxErrors = true
	shared := framework.NewInput([]framework.Product{product()})
	in.restore = files.Read(shared)
	files.InlineValues(shared)
	for _, d := range files.Documents() {
		in.addDocument(d)
	}
	if len(in.controllers) == 0 {
		files.AddLoneValues(shared, []framework.Product{product()})
	}
	in.findings = append(in.findings, shared.Findings...)
	return shared.Releases(product())
}

func (in *Input) addDocument(d gitops.Document) {
	ref, added := in.addRaw(d.Raw)
	if !added {
		return
	}
	isController := slices.ContainsFunc(in.controllers, func(c *controller) bool { return c.Key == ref.Key })
	if d.Unreliable != "" && (d.Kind == "Ingress" || isController) {
		in.findings = append(in.findings, Finding{Level: Different, Subject: ref.String(), Message: d.Unreliable})
	}
	for i := range in.faults[ref] {
		if d.Built { // the line of the fault is one of Kustomize's output
			in.faults[ref][i].Origin = d.Origin
		}
	}
}

// AddReleases adds the objects that the chart would create for each release, unless the input already has its controller.
// Do not call it if a cluster is read, because the cluster has the real objects.
func (in *Input) AddReleases(releases []framework.Release) {
	written := slices.Clone(in.controllers)
	for _, r := range releases {
		c := newChart(r)
		same := func(other *controller) bool { return other.Namespace == c.namespace && other.class() == c.class() }
		if slices.ContainsFunc(written, same) {
			continue
		}
		source := r.Values.Object()
		in.findings = append(in.findings, Finding{Level: Alike, Subject: source.String(),
			Message: "the controller's flags, ConfigMaps and Services are derived from these values; --kubeconfig reads the real ones"})
		for _, f := range r.Unread {
			in.findings = append(in.findings, Finding{Level: NotServed, Subject: source.String() + ", " + f.Path(),
				Message: "this part of the release is not read, and may restrict access; add the files or ConfigMaps that it references, " +
					"or pass the output of 'helm get manifest'"})
		}
		for _, manifest := range c.manifests() {
			objects, _ := manifests.Split(source.Origin, []byte(report.Compact(manifest))) // JSON has no syntax errors
			for _, raw := range objects {
				raw.Origin = source.Origin
				in.addDocument(gitops.Document{Raw: raw, Built: true})
			}
		}
	}
}

// withVariables returns a report in which the stand-ins of variables are replaced by the variables again, such as ${DOMAIN}.
func (in *Input) withVariables(r *Report) (*Report, error) {
	restore := cmp.Or(in.restore, strings.NewReplacer()).Replace
	r.Config = []byte(restore(string(r.Config)))
	r.Roles = []byte(restore(string(r.Roles)))
	if text := report.Compact(r); restore(text) != text {
		// Decoding into the same report keeps the fields that its JSON form lacks.
		if err := json.Unmarshal([]byte(restore(text)), r); err != nil {
			return nil, fmt.Errorf("write the report: %w", err)
		}
	}
	return r, nil
}
