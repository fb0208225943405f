package convert

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/lending"
	"headgate/migrate/report"
	"headgate/ops/lint"
	"headgate/sync/source/manifests"
)

// lintedOutput divides the output and its dependencies among the Gateways. Its numbers are positions in files, and so give the order in
// which lint creates the objects.
type lintedOutput struct {
	files    []lint.File
	byFile   map[string]*framework.Manifest
	gateways []int
	routes   map[*framework.Object][]int // by the input route that they were made from
	// listenerSets is indexed by their Gateway. Beside another Gateway, they would seem to share an address, and so to conflict.
	listenerSets map[snapshot.Key][]int
	shared       []int           // everything else
	lender       *lending.Lender // of the shared files; nil for a single Gateway
}

func (m *migration) newLintedOutput(dependencies []lint.File) *lintedOutput {
	out := &lintedOutput{
		files: slices.Clone(dependencies), byFile: map[string]*framework.Manifest{},
		routes: map[*framework.Object][]int{}, listenerSets: map[snapshot.Key][]int{},
	}
	isGateway := map[snapshot.Key]bool{}
	for _, o := range m.Manifests {
		if o.Kind == "Gateway" {
			isGateway[snapshot.Key{Namespace: o.Namespace, Name: o.Name}] = true
		}
	}
	if len(isGateway) == 0 { // Nothing will be linted.
		return out
	}
	for at := range dependencies {
		out.shared = append(out.shared, at)
	}
	for i, o := range m.Manifests {
		at, name := len(out.files), fmt.Sprint("output-", i)
		out.byFile[name] = o
		out.files = append(out.files, lint.File{Name: name, Content: []byte(report.CompactJSON(withoutAddress(o)))})
		var parent snapshot.Key
		if o.Kind == "ListenerSet" {
			parent = parentKey(o, specOf(o).Key("parentRef"))
		}
		switch {
		case o.Kind == "Gateway":
			out.gateways = append(out.gateways, at)
		case slices.Contains(framework.RouteKinds(), o.Kind):
			out.routes[o.From] = append(out.routes[o.From], at)
		case isGateway[parent]:
			out.listenerSets[parent] = append(out.listenerSets[parent], at)
		default:
			out.shared = append(out.shared, at)
		}
	}
	if len(out.gateways) > 1 {
		out.lender = lending.New(out.documentsAt(out.shared), fmt.Appendf(nil, "%+v", m.configFile.Config))
	}
	return out
}

// filesOf returns a Gateway with its ListenerSets and routes, and the shared files that they need. The first Gateway gets all shared files,
// so that each of them is linted at least once.
func (out *lintedOutput) filesOf(gateway int) (files []lint.File) {
	manifest := out.byFile[out.files[gateway].Name]
	positions := append([]int{gateway}, out.listenerSets[snapshot.Key{Namespace: manifest.Namespace, Name: manifest.Name}]...)
	for _, source := range manifest.Routes {
		positions = append(positions, out.routes[source]...)
	}
	if gateway == out.gateways[0] {
		positions = append(positions, out.shared...)
	} else {
		for _, lent := range out.lender.Find(out.documentsAt(positions)) {
			positions = append(positions, out.shared[lent])
		}
	}
	slices.Sort(positions)
	for _, at := range slices.Compact(positions) {
		files = append(files, out.files[at])
	}
	return files
}

func (out *lintedOutput) documentsAt(positions []int) []manifests.Raw {
	documents := make([]manifests.Raw, len(positions))
	for i, at := range positions {
		// Each file holds one object. One that cannot be read stays an empty document, which every Gateway borrows.
		if objects, _ := manifests.Split(out.files[at].Name, out.files[at].Content); len(objects) == 1 {
			documents[i] = objects[0]
		}
	}
	return documents
}

// A Gateway must be linted without knowing the real address pools.
func withoutAddress(o *framework.Manifest) framework.Map {
	if o.Kind != "Gateway" {
		return o.Map()
	}
	bare := *o
	bare.Annotations = maps.Clone(o.Annotations)
	choosesAddress := func(name string) bool { return name == framework.PoolAnnotation || snapshot.AsksForAddress(name) }
	maps.DeleteFunc(bare.Annotations, func(name, _ string) bool { return choosesAddress(name) })
	manifest := bare.Map()
	spec, _ := manifest["spec"].(framework.Map)
	delete(spec, "addresses")
	infrastructure, _ := spec["infrastructure"].(framework.Map)
	delete(spec, "infrastructure")
	// The other annotations stay, because one that restricts access closes the Gateway.
	annotations, _ := infrastructure["annotations"].(framework.Map)
	maps.DeleteFunc(annotations, func(name string, _ any) bool { return choosesAddress(name) })
	if len(annotations) > 0 {
		spec["infrastructure"] = framework.Map{"annotations": annotations}
	}
	return manifest
}
