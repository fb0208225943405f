package gitops

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// sourceAnnotation holds the index of an object in stage.inputs while Kustomize runs.
// Kustomize keeps annotations with this prefix even if a patch replaces all others.
const sourceAnnotation = "internal.config.kubernetes.io/headgate-source"

// mostFolders limits one build. Overlays that include each other several times would otherwise grow exponentially.
const mostFolders = 5000

// remote matches the beginning of a URL or of a Git address.
var remote = regexp.MustCompile(`(?i)^([a-z:]+://|[^/]+@|github\.com[/:])`)

// pathLike matches a word that may be a relative path.
var pathLike = regexp.MustCompile(`[\w.][\w./-]*`)

// stage copies a kustomization and everything that it references into a file system in memory.
//
// Kustomize has no option to turn remote bases off: it downloads every path that looks like a URL, and runs git. So it must never see
// a path that the user wrote. The folders are copied as /k0, /k1 and so on, each file gets a name such as f7, and all references are
// rewritten to these names. A reference to anything outside the input and its repository is reported instead.
type stage struct {
	*Files
	*build
	memory filesys.FileSystem
	// folders are the copies, in the order of their numbers.
	folders []*stagedFolder
	written int
	// inputs holds the objects before Kustomize has changed them, and kinds is the set of their kinds.
	inputs []object
	kinds  map[string]bool
	// incomplete is set once resources were left out, such as those of a remote base or a chart.
	incomplete bool
	// ownSchema is set if a kustomization has the field openapi.
	ownSchema bool
}

// stagedFolder is the copy of one folder.
type stagedFolder struct {
	// folder and file are the absolute paths of the original and its kustomization. Without a kustomization, both are the folder.
	folder, file string
	// name is the name of the copy, such as k3.
	name string
	// namespace is the namespace that the outermost kustomization sets.
	namespace string
	parent    *stagedFolder
}

// fail records that the build cannot succeed. Staging continues, to find all objects that must fail closed.
func (s *stage) fail(file, format string, args ...any) {
	if s.failure == "" {
		s.failedFile = s.shown(file)
		s.failure = fmt.Sprintf(format, args...)
	}
}

// readFile reads a file, and records that the build uses it. It substitutes variables, except for Flux, which does that after the build.
func (s *stage) read(file string) ([]byte, bool) {
	content, found := s.load(file)
	if !found {
		return nil, false
	}
	s.files[file] = true
	if s.By != byFlux {
		content = s.substitute(content, nil)
	}
	return content, true
}

// write adds a file to the copy of a folder, and returns its name.
func (s *stage) write(at *stagedFolder, content []byte) string {
	s.written++
	name := "f" + strconv.Itoa(s.written)
	s.writeAs(at, name, content)
	return name
}

func (s *stage) writeAs(at *stagedFolder, name string, content []byte) {
	if err := s.memory.WriteFile(path.Join("/", at.name, name), content); err != nil {
		s.fail(at.file, "%v", err)
	}
}

// copyFile copies a file that the build cannot do without, such as a patch, and returns its new name.
func (s *stage) copyFile(at *stagedFolder, name string) string {
	return s.write(at, s.requiredFile(at, name))
}

func (s *stage) requiredFile(at *stagedFolder, name string) []byte {
	content, found := s.read(resolve(at.folder, name))
	if !found {
		s.fail(at.file, "%s", whyMissing(name))
	}
	return content
}

func whyMissing(name string) string {
	if !remote.MatchString(name) {
		return fmt.Sprintf("the input lacks %s", name)
	}
	name, _, _ = strings.Cut(name, "?") // The query and the user info may contain a token.
	return fmt.Sprintf("%s is remote, and migrate downloads nothing", name[strings.LastIndexByte(name, '@')+1:])
}

// copyFolder copies a folder with its kustomization, and returns the copy. parent is nil for the folder that is deployed.
func (s *stage) copyFolder(folder string, parent *stagedFolder) *stagedFolder {
	at := &stagedFolder{folder: folder, file: cmp.Or(s.kustomizationIn(folder), folder), parent: parent}
	at.name = "k" + strconv.Itoa(len(s.folders))
	s.folders = append(s.folders, at)
	for above := parent; above != nil; above = above.parent {
		if above.folder == folder || len(s.folders) > mostFolders {
			s.fail(parent.file, "it includes itself, or more than %d folders", mostFolders)
			return at
		}
	}
	k, as := s.kustomization(at)
	if parent == nil {
		merge(k, s.Additions)
	}
	at.namespace = cmp.Or(cmp.Or(parent, at).namespace, k.Namespace)

	s.resources(at, k, as)
	s.charts(at, k)
	s.generators(at, k)
	for i, name := range k.Components {
		component := resolve(folder, name)
		if s.kustomizationIn(component) == "" {
			s.fail(at.file, "%s", whyMissing(name))
			continue
		}
		k.Components[i] = "../" + s.copyFolder(component, at).name
	}
	s.patches(at, k)
	s.plugins(at, k)
	s.configuration(at, k)
	s.writeAs(at, "kustomization.yaml", []byte(report.Compact(k)))
	return at
}

// readKustomization parses the kustomization of a folder. If it is missing or unparsable, it makes one up that lists the folder's files.
func (s *stage) kustomization(at *stagedFolder) (*types.Kustomization, role) {
	if at.file == at.folder {
		return &types.Kustomization{Resources: slices.Clone(s.Resources)}, discovered
	}
	content, _ := s.read(at.file) // kustomizationIn has loaded it
	k := &types.Kustomization{}
	if err := k.Unmarshal(content); err != nil {
		s.fail(at.file, "%s", withoutContent(err.Error()))
		if k = (&types.Kustomization{}); yaml.Unmarshal(content, k) != nil {
			resources := slices.Concat(s.resourcesIn(at.folder, nil), s.guessBases(at.folder, content))
			slices.Sort(resources)
			return &types.Kustomization{Resources: slices.Compact(resources)}, discovered
		}
	}
	k.FixKustomization()
	return k, listed
}

// guessBases returns the files and folders that the text of an invalid kustomization mentions, such as ../base. Their routes must fail
// closed too. Otherwise a base would be built on its own, without a patch that might restrict access.
func (f *Files) guessBases(folder string, invalid []byte) (bases []string) {
	for _, word := range pathLike.FindAll(invalid, -1) {
		name := resolve(folder, string(word))
		if _, isFile := f.load(name); name != folder && (isFile && !isKustomization(name) || f.kustomizationIn(name) != "") {
			bases = append(bases, name)
		}
	}
	return bases
}

// merge adds the settings of a Flux Kustomization or an Argo CD Application to a kustomization, as those tools do.
func merge(k *types.Kustomization, additions types.Kustomization) {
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

// copyResources copies the files and folders listed under "resources". A missing one is reported, and the build continues without it.
func (s *stage) resources(at *stagedFolder, k *types.Kustomization, as role) {
	names := k.Resources
	k.Resources = nil
	for _, name := range names {
		resource := resolve(at.folder, name)
		switch content, isFile := s.read(resource); {
		case isFile:
			k.Resources = append(k.Resources, s.copyManifests(at, resource, content, as))
		case s.kustomizationIn(resource) != "":
			k.Resources = append(k.Resources, "../"+s.copyFolder(resource, at).name)
		case s.hasFolder(resource):
			s.fail(at.file, "the folder %s has no kustomization.yaml", name)
			for _, file := range s.resourcesIn(resource, nil) {
				content, _ := s.read(file)
				s.copyManifests(at, file, content, discovered)
			}
		default:
			s.incomplete = true
			s.notes.add(report.Different, s.shown(at.file),
				"%s; its objects may restrict access, so pass the output of 'kubectl kustomize' instead, or read the cluster",
				whyMissing(name))
		}
	}
}

func (s *stage) copyManifests(at *stagedFolder, file string, content []byte, as role) string {
	objects, valid := s.parse(file, content, as, &s.notes)
	if !valid && as == listed {
		s.fail(at.file, "%s is not valid YAML", s.shown(file))
	}
	var text []byte
	for _, raw := range objects {
		manifest := framework.Map{}
		if json.Unmarshal(raw.JSON, &manifest) == nil && (as == listed || raw.Key.Name != "") {
			text = append(text, s.object(at, file, raw.Origin, manifest)...)
		}
	}
	return s.write(at, text)
}

// object records a manifest in inputs, and returns it as a YAML document with the sourceAnnotation.
func (s *stage) object(at *stagedFolder, file, origin string, manifest framework.Map) []byte {
	kind, _ := manifest["kind"].(string)
	index := s.addInput(object{kind: kind, file: file, origin: origin, namespace: at.namespace, manifest: framework.Plain(manifest)})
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
		s.fail(at.file, "%s cannot be read", origin)
	}
	return append([]byte("---\n"), text...)
}

// addInput records an object, and returns its index, for use in the sourceAnnotation.
func (s *stage) addInput(o object) string {
	s.kinds[o.kind] = true
	s.inputs = append(s.inputs, o)
	return strconv.Itoa(len(s.inputs) - 1)
}

// configuration copies the files that configure Kustomize itself, and removes the settings that only affect its output format.
func (s *stage) configuration(at *stagedFolder, k *types.Kustomization) {
	for _, names := range [][]string{k.Configurations, k.Crds} {
		for i, name := range names {
			names[i] = s.copyFile(at, name)
		}
	}
	if name, found := k.OpenAPI["path"]; found {
		k.OpenAPI["path"] = s.copyFile(at, name)
	}
	s.ownSchema = s.ownSchema || len(k.OpenAPI) > 0
	k.BuildMetadata = nil
	k.SortOptions = nil
	k.MetaData = &types.ObjectMeta{Name: at.name} // Kustomize refuses a file without any field
}
