package gitops

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// sourceAnnotation leads from a built object back to its file. While Kustomize runs, it holds the object's index in stager.unbuiltObjects.
// Kustomize keeps annotations with this prefix even if a patch replaces all others.
const sourceAnnotation = "internal.config.kubernetes.io/headgate-source"

// maxFolders limits one build. Overlays that include each other several times would otherwise grow exponentially.
const maxFolders = 5000

var remoteAddress = lazyregexp.New(`(?i)^([a-z:]+://|[^/]+@|github\.com[/:])`)

var pathLike = lazyregexp.New(`[\w.][\w./-]*`)

// stager copies a kustomization and everything that it references into a file system in memory.
//
// Kustomize has no option to turn remote bases off: it downloads every path that looks like a URL, and runs git. So it must never see
// a path that the user wrote. The folders are copied as /k0, /k1 and so on, each file gets a name such as f7, and all references are
// rewritten to these names. A reference to anything outside the input and its repository is reported instead.
//
// If the build fails, the routes of its objects "fail closed": the migration makes them reject all requests, because a patch that could
// not be applied might have restricted access.
type stager struct {
	*Files
	*build
	memory filesys.FileSystem
	// folders are the copies, in the order of their numbers.
	folders   []*stagedFolder
	fileCount int
	// unbuiltObjects holds the objects before Kustomize has changed them.
	unbuiltObjects []object
	// sourceNames has the display name of each copied manifest file, by the name of its copy.
	sourceNames map[string]string
	// hasMissingResources is set once resources were left out, such as those of a remote base or a chart. Patches may then lack their targets.
	hasMissingResources bool
	// hasCustomSchema is set if a kustomization has the field openapi.
	hasCustomSchema bool
}

type stagedFolder struct {
	// sourceDir is the absolute path of the original folder, and kustomizationPath that of its kustomization. If the folder has no
	// kustomization, kustomizationPath equals sourceDir.
	sourceDir, kustomizationPath string
	// name is the name of the copy, such as k3.
	name string
	// namespace is the namespace that this folder's objects get. If several kustomizations on the way to this folder set one, the outermost
	// wins, as in Kustomize.
	namespace string
	parent    *stagedFolder
}

// Staging continues after a failure, to find all objects that must fail closed.
func (s *stager) fail(file, format string, args ...any) {
	s.failure = cmp.Or(s.failure, failure{File: s.displayName(file), Reason: fmt.Sprintf(format, args...)})
}

// giveUp is like fail, for a kustomization that may be correct.
func (s *stager) giveUp(file, format string, args ...any) {
	s.failure = cmp.Or(s.failure, failure{File: s.displayName(file), Reason: fmt.Sprintf(format, args...), MayBuildElsewhere: true})
}

// readReferenced reads a file that holds no deployed objects of its own, such as a patch or Helm values.
func (s *stager) readReferenced(staged *stagedFolder, name string) ([]byte, bool) {
	file := resolvePath(staged.sourceDir, name)
	s.referenced[file] = true
	return s.readFile(file)
}

// Variables are not substituted here if Flux deploys the folder, because Flux substitutes them after the build.
func (s *stager) readFile(file string) ([]byte, bool) {
	content, found := s.load(file)
	if !found {
		return nil, false
	}
	s.files[file] = true
	if s.By != byFlux {
		content = s.variables.apply(content)
	}
	return content, true
}

func (s *stager) write(staged *stagedFolder, content []byte) string {
	s.fileCount++
	name := "f" + strconv.Itoa(s.fileCount)
	s.writeAs(staged, name, content)
	return name
}

func (s *stager) writeAs(staged *stagedFolder, name string, content []byte) {
	if err := s.memory.WriteFile(path.Join("/", staged.name, name), content); err != nil {
		s.fail(staged.kustomizationPath, "%v", err)
	}
}

func (s *stager) copyFile(staged *stagedFolder, name string) string {
	return s.write(staged, s.readRequiredFile(staged, name))
}

func (s *stager) readRequiredFile(staged *stagedFolder, name string) []byte {
	content, found := s.readReferenced(staged, name)
	if !found {
		s.giveUp(staged.kustomizationPath, "%s", whyMissing(name))
	}
	s.checkAliases(staged, name, content)
	return content
}

// checkAliases must see all YAML that Kustomize parses itself, because it expands aliases without a limit.
func (s *stager) checkAliases(staged *stagedFolder, what string, content []byte) {
	if err := manifests.CheckAliases(content); err != nil {
		s.fail(staged.kustomizationPath, "%s: %v", what, err)
	}
}

func whyMissing(name string) string {
	if !remoteAddress.MatchString(name) {
		return fmt.Sprintf("the input lacks %s", name)
	}
	name, _, _ = strings.Cut(name, "?") // The query and the user info may contain a token.
	withoutUserInfo := name[strings.LastIndexByte(name, '@')+1:]
	return fmt.Sprintf("%s is remote, and migrate downloads nothing", withoutUserInfo)
}

// parent is nil for the folder that is deployed.
func (s *stager) copyFolder(folder string, parent *stagedFolder) *stagedFolder {
	staged := &stagedFolder{sourceDir: folder, kustomizationPath: cmp.Or(s.kustomizationIn(folder), folder), parent: parent}
	staged.name = "k" + strconv.Itoa(len(s.folders))
	s.folders = append(s.folders, staged)
	for ancestor := parent; ancestor != nil; ancestor = ancestor.parent {
		if ancestor.sourceDir == folder || len(s.folders) > maxFolders {
			s.fail(parent.kustomizationPath, "it includes itself, or more than %d folders", maxFolders)
			return staged
		}
	}
	k, fileRole := s.readKustomization(staged)
	if parent == nil {
		mergeAdditions(k, s.Additions) // Flux or Argo CD adds its own settings, such as patches, to the top folder.
	}
	staged.namespace = k.Namespace
	if parent != nil && parent.namespace != "" {
		staged.namespace = parent.namespace
	}

	s.copyResources(staged, k, fileRole)
	s.replaceHelmCharts(staged, k)
	s.copyGenerators(staged, k)
	s.copyComponents(staged, k)
	s.copyPatches(staged, k)
	s.copyAllPlugins(staged, k)
	s.copyConfiguration(staged, k)
	s.writeAs(staged, "kustomization.yaml", []byte(report.CompactJSON(k))) // JSON is valid YAML
	return staged
}

func (s *stager) copyComponents(staged *stagedFolder, k *types.Kustomization) {
	for i, name := range k.Components {
		component := resolvePath(staged.sourceDir, name)
		if s.kustomizationIn(component) == "" {
			s.giveUp(staged.kustomizationPath, "%s", whyMissing(name))
			continue
		}
		k.Components[i] = "../" + s.copyFolder(component, staged).name
	}
}

func (s *stager) readKustomization(staged *stagedFolder) (*types.Kustomization, role) {
	hasKustomization := staged.kustomizationPath != staged.sourceDir
	if !hasKustomization {
		return &types.Kustomization{Resources: slices.Clone(s.Resources)}, foundInFolder
	}
	content, _ := s.readFile(staged.kustomizationPath) // kustomizationIn has loaded it
	k := &types.Kustomization{}
	err := manifests.CheckAliases(content)
	mayBeParsed := err == nil
	if mayBeParsed {
		err = k.Unmarshal(content)
	}
	if err != nil {
		s.fail(staged.kustomizationPath, "%s", withoutContent(err.Error())) // Kustomize's full error may quote a Secret.
		// The build has failed, but its resources are still needed, because they must fail closed. Parse again and ignore unknown fields. If
		// that fails too, guess the resources.
		k = &types.Kustomization{}
		if !mayBeParsed || yaml.Unmarshal(content, k) != nil {
			inFolder := s.resourcesIn(staged.sourceDir, nil)
			resources := slices.Concat(inFolder, s.guessBases(staged.sourceDir, content))
			slices.Sort(resources)
			return &types.Kustomization{Resources: slices.Compact(resources)}, foundInFolder
		}
	}
	k.FixKustomization()
	return k, listedAsResource
}

// guessBases returns the files and folders that the text of an invalid kustomization mentions, such as ../base. Their routes must fail
// closed too. Otherwise a base would be built on its own, without a patch that might restrict access.
func (f *Files) guessBases(folder string, invalidYAML []byte) (bases []string) {
	for _, word := range pathLike.FindAll(invalidYAML, -1) {
		name := resolvePath(folder, string(word))
		_, isFile := f.load(name)
		if name == folder {
			continue
		}
		isManifestFile := isFile && !isKustomization(name)
		if isManifestFile || f.kustomizationIn(name) != "" {
			bases = append(bases, name)
		}
	}
	return bases
}

func mergeAdditions(k *types.Kustomization, additions types.Kustomization) {
	k.Namespace = cmp.Or(additions.Namespace, k.Namespace)
	k.NamePrefix = cmp.Or(additions.NamePrefix, k.NamePrefix)
	k.NameSuffix = cmp.Or(additions.NameSuffix, k.NameSuffix)
	k.Components = append(k.Components, additions.Components...)
	k.Patches = append(k.Patches, additions.Patches...)
	k.Images = append(k.Images, additions.Images...)
	k.Labels = append(k.Labels, additions.Labels...)
	if k.CommonAnnotations == nil {
		k.CommonAnnotations = map[string]string{}
	}
	maps.Copy(k.CommonAnnotations, additions.CommonAnnotations)
}

func (s *stager) copyResources(staged *stagedFolder, k *types.Kustomization, fileRole role) {
	names := k.Resources
	k.Resources = nil
	for _, name := range names {
		resource := resolvePath(staged.sourceDir, name)
		content, isFile := s.readFile(resource)
		switch {
		case isFile:
			k.Resources = append(k.Resources, s.copyManifests(staged, resource, content, fileRole))
		case s.kustomizationIn(resource) != "":
			k.Resources = append(k.Resources, "../"+s.copyFolder(resource, staged).name)
		case s.hasFolder(resource):
			s.fail(staged.kustomizationPath, "the folder %s has no kustomization.yaml", name)
			// Record the folder's objects anyway, so that they fail closed.
			for _, file := range s.resourcesIn(resource, nil) {
				content, _ := s.readFile(file)
				s.copyManifests(staged, file, content, foundInFolder)
			}
		default:
			s.hasMissingResources = true
			s.notes.add(report.Different, s.displayName(staged.kustomizationPath),
				"%s; its objects may restrict access, so pass the output of 'kubectl kustomize' instead, or read the cluster",
				whyMissing(name))
			k.Resources = append(k.Resources, s.stageStandIns(staged, name)...)
		}
	}
}

func (s *stager) stageStandIns(staged *stagedFolder, url string) (names []string) {
	if s.RemoteObjects == nil {
		return nil
	}
	origin := s.displayName(staged.kustomizationPath)
	for _, manifest := range s.RemoteObjects(url) {
		names = append(names, s.write(staged, s.stageObject(staged, staged.kustomizationPath, origin, framework.ToMap(manifest))))
		s.notes.add(report.Alike, origin,
			"the remote manifest is not downloaded, so its usual content is assumed; pass --kubeconfig to read the real objects")
	}
	return names
}

func (s *stager) copyManifests(staged *stagedFolder, file string, content []byte, fileRole role) string {
	objects, fault := s.parseFile(file, content, fileRole, &s.notes)
	if fault != nil && fileRole == listedAsResource {
		s.fail(staged.kustomizationPath, "%s: %s", fault.Origin, fault.Message)
	}
	var text []byte
	for _, raw := range objects {
		if isPlainFolder := s.By == byArgo && fileRole == foundInFolder; !isPlainFolder {
			raw.JSON = raw.JSONForKustomize()
		}
		manifest := framework.Map{}
		if err := json.Unmarshal(raw.JSON, &manifest); err != nil {
			continue
		}
		// A file that was merely found in a folder may contain other YAML. Skip its documents that have no name.
		if fileRole == listedAsResource || raw.Key.Name != "" || raw.APIVersion != "" && s.affectsRouting(raw.Kind) {
			text = append(text, s.stageObject(staged, file, raw.Origin, manifest)...)
		}
	}
	name := s.write(staged, text)
	s.sourceNames[name] = s.displayName(file)
	return name
}

func (s *stager) stageObject(staged *stagedFolder, file, origin string, manifest framework.Map) []byte {
	kind, _ := manifest["kind"].(string)
	// ToMap copies the manifest, so the recorded object does not get the annotation that is added below.
	index := s.recordUnbuilt(object{kind: kind, file: file, origin: origin, namespace: staged.namespace, manifest: framework.ToMap(manifest)})
	if metadata, found := manifest["metadata"].(framework.Map); found {
		if metadata["annotations"] == nil {
			metadata["annotations"] = framework.Map{}
		}
		if annotations, valid := metadata["annotations"].(framework.Map); valid {
			annotations[sourceAnnotation] = index
		}
	}
	text, err := yaml.Marshal(manifest)
	if err != nil {
		s.fail(staged.kustomizationPath, "%s cannot be read", origin)
	}
	return append([]byte("---\n"), text...)
}

func (s *stager) recordUnbuilt(o object) string {
	s.unbuiltObjects = append(s.unbuiltObjects, o)
	return strconv.Itoa(len(s.unbuiltObjects) - 1)
}

func (s *stager) copyConfiguration(staged *stagedFolder, k *types.Kustomization) {
	for _, names := range [][]string{k.Configurations, k.Crds} {
		for i, name := range names {
			names[i] = s.copyFile(staged, name)
		}
	}
	if name, found := k.OpenAPI["path"]; found {
		k.OpenAPI["path"] = s.copyFile(staged, name)
	}
	s.hasCustomSchema = s.hasCustomSchema || len(k.OpenAPI) > 0
	k.Replicas = slices.DeleteFunc(k.Replicas, func(r types.Replica) bool { // Kustomize fails if the workload is missing.
		return s.hasMissingResources && !s.mayHave(manifests.Raw{Kind: "Deployment", Key: snapshot.Key{Name: r.Name}})
	})
	k.BuildMetadata = nil
	k.SortOptions = nil
	k.MetaData = &types.ObjectMeta{Name: staged.name} // Kustomize refuses a file without any field
}
