package gitops

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"path"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/yaml"

	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

const fluxGroup = "kustomize.toolkit.fluxcd.io"

type deployer int

const (
	byHand deployer = iota // a kustomization that nothing references
	byFlux
	byArgo
)

// deployment describes one folder that Flux, Argo CD or the user deploys. Its fields are exported because its JSON form is a cache key.
type deployment struct {
	By deployer
	// Origin is the file and line of the Flux Kustomization or Argo CD Application. Path is the folder as that object spells it.
	Origin, Path string
	// Folder is the absolute path of that folder, or "" if the input lacks it.
	Folder string
	// Additions are merged into the folder's kustomization.
	Additions types.Kustomization
	// Namespace is given to objects that have none.
	Namespace string
	Variables map[string]string // the values for Flux's substitution of ${NAME}
	// Sources are the objects from which Flux takes more variables.
	Sources []sourceRef
	// Substitutes is set for a Flux Kustomization with a section postBuild. Without one, Flux leaves all text as it is.
	Substitutes bool
	// Directory is set if Argo CD applies the files of Folder as they are.
	Directory *argoDirectory
	// Failure explains why the Flux or Argo CD object could not be read completely, so that patches may be missing.
	Failure failure
	// Resources lists what is deployed from a folder without a kustomization.
	Resources []string
	Helm      argoHelm
}

func failureOf(d Document, err error) failure {
	switch {
	case d.failure.Reason != "":
		return d.failure
	case d.UnreliableReason != "":
		return failure{File: d.Origin, Reason: "SOPS has encrypted some of its values", MayBuildElsewhere: true}
	case err != nil:
		return failure{File: d.Origin, Reason: "a field of its spec has the wrong type"}
	}
	return failure{}
}

type fluxSpec struct {
	Path, TargetNamespace, NamePrefix, NameSuffix string
	SourceRef                                     struct{ Name string }
	Components                                    []string
	Images                                        []types.Image
	Patches                                       []types.Patch
	CommonMetadata                                struct{ Annotations, Labels map[string]string }
	PostBuild                                     *struct {
		Substitute     map[string]any
		SubstituteFrom []struct{ Kind, Name string }
	}
	// These two are fields of the API versions before v1.
	PatchesStrategicMerge []json.RawMessage
	PatchesJSON6902       []struct {
		Patch  json.RawMessage
		Target *types.Selector
	}
}

func (f *Files) fluxDeployment(document Document) []deployment {
	var kustomization struct{ Spec fluxSpec }
	err := json.Unmarshal(document.JSON, &kustomization)
	spec := kustomization.Spec
	out := deployment{
		By: byFlux, Origin: document.Origin, Path: cmp.Or(spec.Path, "."), Failure: failureOf(document, err), Variables: map[string]string{},
		Additions: types.Kustomization{
			Namespace: spec.TargetNamespace, NamePrefix: spec.NamePrefix, NameSuffix: spec.NameSuffix, Components: spec.Components,
			Images: spec.Images, Patches: spec.Patches, CommonAnnotations: spec.CommonMetadata.Annotations,
		},
	}
	// The Kustomization may deploy from another Git repository. A path such as ./apps/prod is simply looked up in the input, but "." exists in
	// every repository. So take "." as this repository only if the source is flux-system, which `flux bootstrap` creates.
	isRepositoryRoot := path.Clean("./"+spec.Path) == "."
	if !isRepositoryRoot || spec.SourceRef.Name == "flux-system" {
		out.Folder = f.folderOf(document.file, spec.Path)
	}
	if labels := spec.CommonMetadata.Labels; len(labels) > 0 {
		out.Additions.Labels = []types.Label{{Pairs: labels}}
	}
	for _, patch := range spec.PatchesStrategicMerge {
		out.Additions.Patches = append(out.Additions.Patches, types.Patch{Patch: string(patch)})
	}
	for _, p := range spec.PatchesJSON6902 {
		out.Additions.Patches = append(out.Additions.Patches, types.Patch{Patch: string(p.Patch), Target: p.Target})
	}
	// The patches may use variables, such as ${DOMAIN}. When the Flux Kustomization was parsed, each variable with an unknown value was
	// replaced by a made-up placeholder. But the Kustomization's own postBuild section may define that variable. So turn the placeholders
	// back into variables, and let the substitution after the build fill in the real values.
	for i, p := range out.Additions.Patches {
		out.Additions.Patches[i].Patch = f.Restorer().Replace(p.Patch)
	}
	if spec.PostBuild == nil {
		return []deployment{out}
	}
	out.Substitutes = true
	for name, value := range spec.PostBuild.Substitute {
		text, isText := value.(string)
		if !isText {
			text = report.CompactJSON(value)
		}
		out.Variables[name] = text
	}
	for _, from := range spec.PostBuild.SubstituteFrom {
		out.Sources = append(out.Sources, sourceRef{from.Kind, document.Key.Namespace, from.Name})
	}
	return []deployment{out}
}

type argoHelm struct {
	ReleaseName, Values string
	ValueFiles          []string
	ValuesObject        map[string]any
	Parameters          []any
}

type argoSource struct {
	Path      string
	Helm      argoHelm
	Directory argoDirectory
	Plugin    *struct{}
	Kustomize struct {
		Namespace, NamePrefix, NameSuffix string
		Components                        []string
		Patches                           []types.Patch
		CommonAnnotations, CommonLabels   map[string]string
	}
}

func (f *Files) argoDeployments(document Document) (all []deployment) {
	var application struct {
		Spec struct {
			Source      argoSource
			Sources     []argoSource
			Destination struct{ Namespace string }
		}
	}
	err := json.Unmarshal(document.JSON, &application)
	for _, source := range append(application.Spec.Sources, application.Spec.Source) {
		if source.Path == "" {
			continue
		}
		k := source.Kustomize
		out := deployment{By: byArgo, Origin: document.Origin, Path: source.Path, Namespace: application.Spec.Destination.Namespace}
		out.Failure = failureOf(document, err)
		out.Helm = source.Helm
		out.Helm.ReleaseName = cmp.Or(source.Helm.ReleaseName, document.Key.Name)
		out.Additions = types.Kustomization{
			Namespace: k.Namespace, NamePrefix: k.NamePrefix, NameSuffix: k.NameSuffix,
			Components: k.Components, Patches: k.Patches, CommonAnnotations: k.CommonAnnotations,
		}
		if len(k.CommonLabels) > 0 {
			out.Additions.Labels = []types.Label{{Pairs: k.CommonLabels, IncludeSelectors: true}}
		}
		if path.Clean("./"+source.Path) != "." { // the path "." usually means the root of another repository, which is not in the input
			out.Folder = f.folderOf(document.file, source.Path)
		}
		if out.Folder != "" && source.Plugin == nil && f.isPlainFolder(out.Folder) {
			out.Directory = &source.Directory
			out.Failure = cmp.Or(out.Failure, source.Directory.check(document.Origin))
		}
		all = append(all, out)
	}
	return all
}

// buildAll builds the folders that Flux and Argo CD deploy, and then each kustomization that nothing references.
//
// The result of a build can contain new or patched Flux Kustomizations and Argo CD Applications, which need builds of their own. For
// example, one Flux Kustomization often deploys others, and patches their variables. So buildAll works in rounds. The first round finds the
// deployments in the files as they are written, and each later round finds them in the previous round's builds. It stops when they no
// longer change.
func (f *Files) buildAll() []*build {
	const maxRounds = 20
	candidateFolders := f.kustomizationFolders()
	cache := map[string]*build{}
	buildCached := func(d deployment) *build {
		key := report.CompactJSON(d)
		if cache[key] == nil {
			cache[key] = f.buildDeployment(d)
		}
		return cache[key]
	}
	var builds []*build
	previousState := ""
	for range maxRounds {
		deployments := f.findDeployments(builds)
		currentState := report.CompactJSON([]any{deployments, f.variableSources})
		if currentState == previousState {
			return builds
		}
		previousState = currentState
		builds = nil
		for _, d := range deployments {
			builds = append(builds, buildCached(d))
		}
		builds = append(builds, f.buildUnreferenced(candidateFolders, builds, buildCached)...)
	}
	f.record(report.Finding{Level: report.NotServed, Subject: "the input", Unexamined: true,
		Message: "its Flux Kustomizations or Argo CD Applications keep changing each other; read the cluster instead"})
	return builds
}

// buildUnreferenced builds the kustomizations that no other build reaches. managed are the builds of Flux and Argo CD. The objects
// of their files are left out of the result, so that they appear only in their deployed form.
func (f *Files) buildUnreferenced(candidateFolders []string, managed []*build, buildOne func(deployment) *build) (builds []*build) {
	managedFiles := filesOf(managed)
	reachedFiles := maps.Clone(managedFiles)
	for _, folder := range candidateFolders {
		if !reachedFiles[f.kustomizationIn(folder)] && (f.ReadUnlisted || !isOmittedByArgo(folder, managed)) {
			b := buildOne(deployment{By: byHand, Folder: folder}).withoutFiles(managedFiles)
			maps.Copy(reachedFiles, b.files)
			builds = append(builds, b)
		}
	}
	return builds
}

// kustomizationFolders returns the folders that have a kustomization, in the order in which buildUnreferenced should try them:
//  1. The folders that no other kustomization references, such as overlays. Their builds also cover their bases.
//  2. All folders again, in case no build has reached one of them. That happens if folders reference each other in a cycle.
func (f *Files) kustomizationFolders() []string {
	var folders []string
	referenced := map[string]bool{}
	seen := map[string]bool{}
	for _, file := range f.addedFiles {
		folder := path.Dir(file)
		// Kustomize also accepts a file that is called just "Kustomization". Such a file has no extension, and so is never in addedFiles. Look
		// for it in the folder of every added file that is not a kustomization itself.
		if !isKustomization(file) {
			file = path.Join(folder, "Kustomization")
		}
		if seen[file] {
			continue
		}
		seen[file] = true
		content, found := f.load(file)
		if !found {
			continue
		}
		var k struct {
			Kind                         string
			Resources, Bases, Components []string
		}
		expanded := f.substitute(content)
		if manifests.CheckAliases(expanded) != nil || yaml.Unmarshal(expanded, &k) != nil {
			// The build will report the invalid file. Guess which folders the file references. Otherwise those folders would count as unreferenced,
			// and would be built on their own, without this overlay.
			k.Bases = f.guessBases(folder, content)
		}
		for _, entry := range slices.Concat(k.Resources, k.Bases, k.Components) {
			referenced[resolvePath(folder, entry)] = true
		}
		if k.Kind != types.ComponentKind { // a Component cannot be built on its own
			folders = append(folders, folder)
		}
	}
	unreferenced := slices.DeleteFunc(slices.Clone(folders), func(folder string) bool { return referenced[folder] })
	return append(unreferenced, folders...) // The duplicates do no harm, because buildUnreferenced skips a folder that a build has reached.
}

func (f *Files) deploymentDocuments(builds []*build) []Document {
	kinds := []string{"Kustomization", "Application"}
	if f.usesFlux {
		kinds = append(kinds, "ConfigMap", "Secret")
	}
	f.encryptedData = nil
	var documents []Document
	for _, b := range builds {
		for _, o := range b.objects {
			if slices.Contains(kinds, o.kind) {
				// Discard the findings here, because Files.Read collects them when buildAll has finished.
				documents = append(documents, f.finishObject(b, o, &findingCollector{})...)
			}
		}
	}
	// A text search avoids parsing the files that cannot contain any of these kinds.
	deployed := filesOf(builds)
	for _, file := range f.addedFiles {
		mentions := func(word string) bool { return bytes.Contains(f.content[file], []byte(word)) }
		if deployed[file] {
			continue
		}
		mayHoldVariables := f.usesFlux && (mentions("ConfigMap") || mentions("Secret"))
		if mentions(fluxGroup) || mentions("argoproj.io") || mayHoldVariables {
			documents = append(documents, f.looseDocuments(file, &findingCollector{})...)
		}
	}
	return append(documents, f.encryptedData...)
}

// findDeployments returns the deployments of the Flux Kustomizations and Argo CD Applications that appear in the results of the builds, or
// in files that no build uses. It also updates f.variableSources.
func (f *Files) findDeployments(builds []*build) (all []deployment) {
	documents := f.deploymentDocuments(builds)
	unique := map[string]deployment{}
	for _, d := range documents {
		var found []deployment
		switch group, _, _ := strings.Cut(d.APIVersion, "/"); {
		case group == fluxGroup && d.Kind == "Kustomization":
			found = f.fluxDeployment(d)
		case group == "argoproj.io" && d.Kind == "Application":
			found = f.argoDeployments(d)
		}
		for _, candidate := range found {
			unique[report.CompactJSON(candidate)] = candidate
		}
	}
	for _, key := range slices.Sorted(maps.Keys(unique)) {
		all = append(all, unique[key])
	}
	for i, d := range all {
		if d.Directory != nil {
			all[i].Resources = f.argoResources(d.Folder, *d.Directory)
		} else if d.Folder != "" && f.kustomizationIn(d.Folder) == "" {
			all[i].Resources = f.resourcesIn(d.Folder, all)
		}
	}
	f.variableSources = readVariableSources(documents, all)
	return all
}

// resourcesIn lists what Flux deploys from a folder without a kustomization: all manifests below it, and the subfolders that have
// a kustomization. It skips subfolders that have a deployment of their own.
func (f *Files) resourcesIn(folder string, deployments []deployment) []string {
	files, folders := f.listFolder(folder)
	resources := onlyManifests(files)
	for _, sub := range folders {
		switch {
		case slices.ContainsFunc(deployments, func(d deployment) bool { return d.Folder == sub }):
			continue
		case f.kustomizationIn(sub) != "":
			resources = append(resources, sub)
		default:
			resources = append(resources, f.resourcesIn(sub, deployments)...)
		}
	}
	return resources
}

func onlyManifests(files []string) []string {
	return slices.DeleteFunc(files, func(file string) bool {
		return !slices.Contains([]string{".yaml", ".yml", ".json"}, path.Ext(file)) || isKustomization(file)
	})
}
