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

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

func (s *stager) copyGenerators(staged *stagedFolder, k *types.Kustomization) {
	changesMissing := func(kind string, g types.GeneratorArgs) bool {
		target := manifests.Raw{Kind: kind, Key: snapshot.Key{Name: g.Name}}
		return (g.Behavior == "merge" || g.Behavior == "replace") && s.reportIfAllMissing(staged, target)
	}
	k.ConfigMapGenerator = slices.DeleteFunc(k.ConfigMapGenerator,
		func(g types.ConfigMapArgs) bool { return changesMissing("ConfigMap", g.GeneratorArgs) })
	k.SecretGenerator = slices.DeleteFunc(k.SecretGenerator,
		func(g types.SecretArgs) bool { return changesMissing("Secret", g.GeneratorArgs) })
	for i := range k.ConfigMapGenerator {
		s.copyGenerator(staged, "ConfigMap", &k.ConfigMapGenerator[i].GeneratorArgs)
	}
	for i := range k.SecretGenerator {
		s.copyGenerator(staged, "Secret", &k.SecretGenerator[i].GeneratorArgs)
	}
}

// If a file of the generator is missing or encrypted, the generated object is removed after the build.
func (s *stager) copyGenerator(staged *stagedFolder, kind string, g *types.GeneratorArgs) {
	generated := object{kind: kind, file: staged.kustomizationPath, origin: s.displayName(staged.kustomizationPath), generator: g.Name}
	copyData := func(name string) string {
		content, found := s.readReferenced(staged, name)
		if file := resolvePath(staged.sourceDir, name); bytes.Equal(content, s.content[file]) {
			content = s.undecoded[file] // The hash in the generated name depends on every byte.
		}
		if !found {
			s.notes.add(report.Different, generated.origin, "%s, so %s %s is left out; add the file, or read the cluster",
				whyMissing(name), kind, g.Name)
		}
		if !found || bytes.Contains(content, []byte(sopsValuePrefix)) {
			generated.lacksData = true
			s.encryptedNames[g.Name] = found
			content = nil
		}
		return s.write(staged, content)
	}
	for i, source := range g.FileSources {
		key, name := keyAndFile(source)
		g.FileSources[i] = key + "=" + copyData(name)
	}
	for i, name := range g.EnvSources { // Kustomize has already added the deprecated field "env" to this list.
		g.EnvSources[i] = copyData(name)
	}
	// After the build, the generated object must be traced back to this record, for example to see lacksData. So store the record, and have
	// Kustomize annotate the object with the record's index.
	g.Options = cmp.Or(g.Options, &types.GeneratorOptions{})
	if g.Options.Annotations == nil {
		g.Options.Annotations = map[string]string{}
	}
	g.Options.Annotations[sourceAnnotation] = s.recordUnbuilt(generated)
}

func keyAndFile(source string) (key, file string) {
	if key, file, renamed := strings.Cut(source, "="); renamed {
		return key, file
	}
	return path.Base(source), source
}

const inlineText = "an inline patch"

func (s *stager) copyPatches(staged *stagedFolder, k *types.Kustomization) {
	var keptPatches []types.Patch
	for _, p := range k.Patches {
		text := []byte(p.Patch)
		s.checkAliases(staged, inlineText, text)
		if p.Path != "" {
			text = s.readRequiredFile(staged, p.Path)
			p.Path = s.write(staged, text)
		}
		// A patch with a target selector is allowed to match nothing, so it is always kept. A patch without a selector makes Kustomize fail if
		// the patched object does not exist. Such a patch is dropped if its object is missing.
		if p.Target != nil || !s.targetsMissingObject(staged, text) {
			keptPatches = append(keptPatches, p)
		}
	}
	k.Patches = keptPatches

	var keptMerges []types.PatchStrategicMerge
	for _, entry := range k.PatchesStrategicMerge { //nolint:staticcheck // repositories still use the deprecated field
		if text := s.readInlineOrFile(staged, string(entry)); !s.targetsMissingObject(staged, text) {
			keptMerges = append(keptMerges, types.PatchStrategicMerge(s.write(staged, text)))
		}
	}
	k.PatchesStrategicMerge = keptMerges //nolint:staticcheck // as above

	for i, p := range k.PatchesJson6902 { //nolint:staticcheck // repositories still use the deprecated field
		s.checkAliases(staged, inlineText, []byte(p.Patch))
		if p.Path != "" {
			k.PatchesJson6902[i].Path = s.copyFile(staged, p.Path) //nolint:staticcheck // as above
		}
	}
	for i, r := range k.Replacements {
		if r.Path != "" {
			k.Replacements[i].Path = s.copyFile(staged, r.Path)
		}
	}
}

func (s *stager) readInlineOrFile(staged *stagedFolder, entry string) []byte {
	if isInline(entry) {
		s.checkAliases(staged, inlineText, []byte(entry))
		return []byte(entry)
	}
	return s.readRequiredFile(staged, entry)
}

func isInline(entry string) bool {
	return strings.Contains(entry, "\n") || strings.HasPrefix(strings.TrimSpace(entry), "{")
}

// targetsMissingObject reports whether a patch is for an object that the build lacks, and so must be dropped.
//
// If it were kept, Kustomize would fail, and the other objects would fail closed for no reason.
func (s *stager) targetsMissingObject(staged *stagedFolder, patch []byte) bool {
	// Errors are ignored, because Kustomize reports them later.
	targets, _ := manifests.Split("", patch)
	return s.reportIfAllMissing(staged, targets...)
}

// mayHave ignores the name of a route or policy, so that a misspelt patch for one fails the build.
func (s *stager) mayHave(target manifests.Raw) bool {
	return slices.ContainsFunc(s.unbuiltObjects, func(o object) bool {
		// The target's name may include a namePrefix or nameSuffix.
		return o.kind == target.Kind && (s.affectsRouting(o.kind) || o.kind == "Service" || strings.Contains(target.Key.Name, o.name()))
	})
}

func (s *stager) reportIfAllMissing(staged *stagedFolder, targets ...manifests.Raw) bool {
	if !s.hasMissingResources || len(targets) == 0 || slices.ContainsFunc(targets, s.mayHave) {
		return false
	}
	for _, o := range targets {
		if s.input.Reads(o.Kind) {
			s.notes.add(report.Different, s.displayName(staged.kustomizationPath),
				"its patch for %s %s is not applied, because that object comes from a chart or a missing resource; read the cluster instead",
				o.Kind, o.Key.Name)
		}
	}
	return true
}

// Only the plugins that are built into Kustomize are run. Any other transformer fails the build, because it might add access control.
func (s *stager) copyAllPlugins(staged *stagedFolder, k *types.Kustomization) {
	generators := k.Generators
	k.Generators = nil
	for _, entry := range generators {
		if name, refusedKind := s.copyPluginEntry(staged, entry); refusedKind == "" {
			k.Generators = append(k.Generators, name)
		} else if !s.decryptsOnlyData(staged, entry) {
			s.notes.add(report.Different, s.displayName(staged.kustomizationPath), "its generator %s is a plugin, and migrate runs no plugins; "+
				"if it generates routes or policies, pass the output of 'kustomize build' instead", refusedKind)
		}
	}
	s.hasMissingResources = s.hasMissingResources || len(k.Generators) < len(generators)
	for i, entry := range k.Transformers {
		name, refusedKind := s.copyPluginEntry(staged, entry)
		if refusedKind != "" {
			s.giveUp(staged.kustomizationPath, "its transformer %s is a plugin, and migrate runs no plugins", refusedKind)
		}
		k.Transformers[i] = name
	}
	k.Validators = nil // Validators cannot change an object, so skip them.
}

// copyPluginEntry copies one entry of generators or transformers, which holds plugin configurations either inline or in a file. It returns
// the name of the copy. If the entry has a plugin that is not built in, it returns that plugin's kind instead. For a folder, it fails the
// build, and returns neither.
func (s *stager) copyPluginEntry(staged *stagedFolder, entry string) (name, refusedKind string) {
	const builtIn = `AnnotationsTransformer ConfigMapGenerator HashTransformer ImageTagTransformer LabelTransformer NamespaceTransformer
		PatchJson6902Transformer PatchStrategicMergeTransformer PatchTransformer PrefixSuffixTransformer PrefixTransformer
		ReplacementTransformer ReplicaCountTransformer SecretGenerator SuffixTransformer`
	if !isInline(entry) && s.hasFolder(resolvePath(staged.sourceDir, entry)) {
		s.giveUp(staged.kustomizationPath, "%s is a folder, and migrate reads generators and transformers only from files", entry)
		return "", ""
	}
	configs, fault := manifests.Split(entry, s.readInlineOrFile(staged, entry))
	if fault != nil {
		s.fail(staged.kustomizationPath, "one of its generators or transformers is not valid YAML")
	}
	var text []byte
	for _, raw := range configs {
		isBuiltIn := raw.APIVersion == "builtin" && slices.Contains(strings.Fields(builtIn), raw.Kind)
		if !isBuiltIn {
			return "", raw.Kind
		}
		config := framework.Map{}
		if err := json.Unmarshal(raw.JSON, &config); err != nil {
			return "", raw.Kind
		}
		s.copyPluginFiles(staged, config)
		text = append(text, "---\n"+report.CompactJSON(config)+"\n"...)
	}
	return s.write(staged, text), ""
}

// The case of field names is ignored, as in Kustomize.
func (s *stager) copyPluginFiles(staged *stagedFolder, config framework.Map) {
	for _, key := range slices.Sorted(maps.Keys(config)) {
		keyIs := func(name string) bool { return strings.EqualFold(key, name) }
		if patch, isText := config[key].(string); isText {
			s.checkAliases(staged, inlineText, []byte(patch))
		}
		namesOneFile := keyIs("path") || keyIs("env")
		isSet := config[key] != nil && config[key] != ""
		if namesOneFile && isSet {
			name, _ := config[key].(string)
			config[key] = s.copyFile(staged, name)
		}
		items, _ := config[key].([]any)
		for i, item := range items {
			entry, _ := item.(string)
			switch {
			case keyIs("paths"), keyIs("envs"):
				items[i] = s.write(staged, s.readInlineOrFile(staged, entry))
			case keyIs("files"):
				dataKey, name := keyAndFile(entry)
				items[i] = dataKey + "=" + s.copyFile(staged, name)
			case keyIs("replacements"):
				replacement, _ := item.(framework.Map)
				s.copyPluginFiles(staged, replacement)
			}
		}
	}
}
