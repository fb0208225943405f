package gitops

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/kustomize/kyaml/openapi"
	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// build holds the objects that result from deploying one folder with Kustomize, Flux or Argo CD.
type build struct {
	deployment
	objects []object
	// variables is applied to the files before the build, unless Flux deploys them.
	variables substitution
	// files has the absolute paths of all files that the build uses.
	files map[string]bool
	notes findingCollector
	// If failure is set, objects holds the unpatched objects. Their routes fail closed, because a missing patch might restrict access.
	failure failure
}

// failure is the first reason why a folder cannot be built. The zero value means success.
type failure struct {
	File, Reason string
	// MayBuildElsewhere is set if the reason may be a chart, a plugin, a key or a remote base, which only the real tools have.
	MayBuildElsewhere bool
}

// object is a manifest before or after Kustomize has run. Flux has not yet substituted its variables.
type object struct {
	kind     string
	manifest framework.Map
	// file is the absolute path of the file that defines it, and origin the name and line for the report.
	file, origin string
	// namespace is the namespace that the object's kustomizations set. It is used only if the build fails.
	namespace string
	// generator names the ConfigMap or Secret generator that creates the object. lacksData is set if one of its files could not be read.
	generator string
	lacksData bool
}

func (o object) name() string {
	return cmp.Or(o.generator, framework.NewObject("", o.manifest, "").Name)
}

func filesOf(builds []*build) map[string]bool {
	files := map[string]bool{}
	for _, b := range builds {
		maps.Copy(files, b.files)
	}
	return files
}

func (b *build) withoutFiles(files map[string]bool) *build {
	rest := *b
	rest.objects = slices.DeleteFunc(slices.Clone(b.objects), func(o object) bool { return files[o.file] })
	return &rest
}

// If the build fails, the result has the reason, and the objects without any patches.
func (f *Files) buildDeployment(d deployment) *build {
	b := &build{deployment: d, files: map[string]bool{}}
	b.variables = f.substitutionFor(&b.deployment)
	if d.Folder == "" {
		level := report.Alike
		// Patches may change objects of the files, which win over those of the cluster.
		if !f.WithCluster || len(d.Additions.Patches)+len(d.Additions.Components) > 0 {
			level = report.Different
		}
		b.notes.add(level, d.Origin,
			"it deploys the folder %s, which is not in the input; add that folder if it has routes or policies", d.Path)
		return b
	}
	s := &stager{Files: f, build: b, memory: filesys.MakeFsInMemory(), sourceNames: map[string]string{}}
	b.failure = d.Failure
	top := s.copyFolder(d.Folder, nil)
	lacksKustomization := top.kustomizationPath == top.sourceDir
	// Argo CD deploys a plain folder without running Kustomize. A folder is plain if neither it nor a subfolder has a kustomization. A
	// subfolder with one would have been copied too, and so would be in s.folders.
	isPlainFolder := d.By == byArgo && lacksKustomization && len(s.folders) == 1
	if b.failure.Reason == "" && !isPlainFolder {
		if err := s.runKustomize(top); err != nil {
			s.failWithKustomizeError(top, err)
		}
	}
	if b.failure.Reason != "" {
		s.reportFailure()
	}
	if b.failure.Reason != "" || isPlainFolder {
		b.objects = slices.DeleteFunc(s.unbuiltObjects, func(o object) bool { return o.generator != "" })
	}
	return b
}

func (s *stager) reportFailure() {
	message := "it cannot be built: " + s.failure.Reason
	s.notes.add(report.NotServed, s.failure.File, "%s. Correct it, or pass the output of 'kubectl kustomize' instead", message)
	if isInherited := s.Failure.Reason != "" && s.Failure.File != s.Origin; isInherited && !s.usesFile(s.failure.File) {
		return
	}
	hasRoutes := slices.ContainsFunc(s.unbuiltObjects, func(o object) bool { return s.affectsRouting(o.kind) || o.kind == "Kustomization" })
	fault := snapshot.Fault{Origin: s.failure.File, Message: message, Warning: s.failure.MayBuildElsewhere || !hasRoutes}
	s.notes.faults = append(s.notes.faults, fault)
}

func (s *stager) usesFile(displayName string) bool {
	return slices.ContainsFunc(s.folders, func(folder *stagedFolder) bool { return s.displayName(folder.kustomizationPath) == displayName })
}

// Kustomize's default options allow neither plugins nor Helm.
func (s *stager) runKustomize(top *stagedFolder) (err error) {
	defer func() {
		if recover() != nil { // Kustomize panics on some invalid input, such as a broken OpenAPI schema
			err = errors.New("an object or schema is malformed")
		}
		// A kustomization may bring its own OpenAPI schema. Kustomize keeps that in a global variable, where the next build would see it.
		if s.hasCustomSchema {
			openapi.ResetOpenAPI()
		}
	}()
	if s.Silence != nil {
		restore := s.Silence()
		defer restore()
	}
	resources, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(s.memory, "/"+top.name)
	if err != nil {
		return err
	}
	var withoutData []object
	for _, resource := range resources.Resources() {
		text, err := resource.MarshalJSON()
		if err != nil {
			return err
		}
		manifest := framework.Map{}
		if err := json.Unmarshal(text, &manifest); err != nil {
			return err
		}
		if o := s.sourceOf(manifest, top); o.lacksData {
			withoutData = append(withoutData, o)
		} else {
			s.objects = append(s.objects, o)
		}
	}
	s.reportUnknownHashes(withoutData)
	return nil
}

// sourceOf traces a built manifest back to its input object. Before the build, each input got a temporary annotation with its index in
// s.unbuiltObjects.
func (s *stager) sourceOf(manifest framework.Map, top *stagedFolder) object {
	o := object{file: top.kustomizationPath, origin: s.displayName(top.kustomizationPath)}
	metadata, _ := manifest["metadata"].(framework.Map)
	annotations, _ := metadata["annotations"].(framework.Map)
	index, err := strconv.Atoi(fmt.Sprint(annotations[sourceAnnotation]))
	isValidIndex := err == nil && index >= 0 && index < len(s.unbuiltObjects)
	if isValidIndex {
		o = s.unbuiltObjects[index]
	}
	delete(annotations, sourceAnnotation)
	if len(annotations) == 0 {
		delete(metadata, "annotations")
	}
	o.kind, _ = manifest["kind"].(string)
	o.manifest = manifest
	o.namespace = "" // Kustomize has already written the namespace into the manifest
	return o
}

// reportUnknownHashes reports references to generated objects whose data could not be read. For example, a secretGenerator "users" reads an
// encrypted file. Kustomize appends a hash of the data to the name, and writes the result, such as "users-7h2k9t5m4c", into each reference.
// This build lacked the real data, so its hash differs from the one in the cluster.
func (s *stager) reportUnknownHashes(withoutData []object) {
	for _, generated := range withoutData {
		name := framework.NewObject("", generated.manifest, "").Name
		s.encryptedNames[name] = s.encryptedNames[generated.generator]
		hasHashSuffix := name != generated.generator
		for _, o := range s.objects {
			if hasHashSuffix && s.affectsRouting(o.kind) && strings.Contains(report.CompactJSON(o.manifest), name) {
				s.notes.add(report.Different, o.origin, "it references the generated %s %s, whose data is missing or encrypted, "+
					"so the hash in that name is wrong; correct the name in the output, or read the cluster",
					generated.kind, generated.generator)
			}
		}
	}
}

var (
	// folderInError matches the name of an in-memory folder in a Kustomize error. The stager names these folders by their index, so
	// "path '/k2': " means stager.folders[2]. The last match in an error is the innermost folder.
	folderInError   = lazyregexp.New(`path '/k(\d+)': `)
	resourceInError = lazyregexp.New(`(?s)resources from '(f\d+)': (.*?)(?:': must build|$)`)
	// quotedContent matches the parts of a Kustomize error that quote the user's files, so that withoutContent can remove them. A message
	// such as `unknown field "patchs"` also has quotes, but is safe and useful. So the first alternative matches it separately, and
	// withoutContent keeps that match.
	quotedContent = lazyregexp.New(`(?s)` +
		`unknown field \\*"\w+\\*"|` + // the quotes may be escaped
		"[\n`{\"].*|" + // everything from the first line break, backtick, brace or quote
		`\s\[.*`) // everything from the first list
)

func (s *stager) failWithKustomizeError(folder *stagedFolder, err error) {
	text := err.Error()
	if found := folderInError.FindAllStringSubmatchIndex(text, -1); found != nil {
		lastMatch := found[len(found)-1]
		matchEnd, numberStart, numberEnd := lastMatch[1], lastMatch[2], lastMatch[3]
		folderNumber := text[numberStart:numberEnd]
		if index, err := strconv.Atoi(folderNumber); err == nil && index < len(s.folders) {
			folder = s.folders[index]
			text = text[matchEnd:]
		}
	}
	// Kustomize tries a resource that it cannot add as a folder too, and wraps the first error in that of this attempt.
	if match := resourceInError.FindStringSubmatch(text); match != nil && s.sourceNames[match[1]] != "" {
		text = s.sourceNames[match[1]] + ": " + match[2]
	}
	s.fail(folder.kustomizationPath, "%s", withoutContent(text))
	s.failure.MayBuildElsewhere = s.hasMissingResources
}

// Some errors of Kustomize quote a whole patch or object, which may be a Secret.
func withoutContent(text string) string {
	text = quotedContent.ReplaceAllStringFunc(text, func(found string) string {
		if strings.HasPrefix(found, "unknown field") {
			return found
		}
		return ""
	})
	return strings.TrimRight(text, " :;,.=")
}

// finishObject applies the steps that follow Kustomize, and returns at most one document.
func (f *Files) finishObject(b *build, o object, findings *findingCollector) []Document {
	text, err := yaml.Marshal(o.manifest)
	meta := framework.NewObject("", o.manifest, "")
	const substituteKey = fluxGroup + "/substitute"
	// Flux skips the substitution for an object that has this label or annotation with the value "disabled".
	optsOut := meta.Labels[substituteKey] == "disabled" || meta.Annotation(substituteKey).Peek() == "disabled"
	variables := f.substitutionFor(&b.deployment)
	maps.Copy(variables.overridable, b.variables.overridable)
	if b.By == byFlux && !optsOut {
		text = variables.apply(text)
	}
	// Parse the text again, because the substitution may have broken it.
	objects, fault := manifests.Split(o.origin, text)
	if err != nil || fault != nil || len(objects) != 1 {
		if f.input.Reads(o.kind) { // other kinds do not matter to the migration
			findings.addMistake(o.origin, "this %s is not valid YAML once its variables are substituted, so it is left out", o.kind)
			findings.recordUnreadablePolicy(o.kind, o.origin, string(text))
		}
		return nil
	}
	d := Document{Raw: objects[0], Built: true, failure: b.failure, file: o.file, deployedFolder: b.Folder, generator: o.generator}
	d.Origin, d.overridable = o.origin, variables.overridable
	// A namespace from a kustomization overrides the object's own. The deployment's and the command's namespaces are only defaults.
	fromKustomization := string(variables.apply([]byte(o.namespace)))
	d.Key.Namespace = cmp.Or(fromKustomization, d.Key.Namespace, b.Namespace, f.Namespace)
	if b.failure.Reason != "" {
		d.UnreliableReason = b.failure.File + " cannot be built, and its patches may restrict access; see the finding for that file"
		if b.Failure.Reason != "" && b.Failure.File != b.Origin {
			d.UnreliableReason += ", on which " + b.Origin + " depends"
		}
	}
	return f.withoutEncryptedData([]Document{d})
}
