// Package gitops reads files as Kustomize, Flux and Argo CD would deploy them: with their namespaces, patches and variables. It reports
// what it cannot follow, such as a Helm template. It does no I/O itself: the caller adds the files, and may provide a [Repository].
package gitops

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
)

// Files collects the input of a migration. The zero value is ready to use.
type Files struct {
	// Namespace is given to objects that get no namespace in any other way.
	Namespace string
	// Variables are the values of ${NAME} that the user has given. They take precedence over the values in the files.
	Variables map[string]string
	// WorkDir is the absolute path that relative file names start from. Set it before the first call of Add.
	WorkDir string
	// Repository provides files that were not added, such as the base of an overlay. It may be nil.
	Repository Repository
	// SkippedFolders were not added, although they may hold overlays. The report names them.
	SkippedFolders []string
	// SkippedFiles were not added, although they may define routes.
	SkippedFiles []string
	// KeepVariables decides what happens to a ${NAME} that has no value. By default, Read assumes that the deployment fills it in, and
	// substitutes a placeholder. With this option the text stays unchanged, because it may be a variable of a shell or of nginx. The option
	// has no effect if the input uses Flux.
	KeepVariables bool
	// AssumeDefaults applies the default of ${NAME:=DEFAULT} even if something outside the input may set the variable.
	AssumeDefaults bool
	// ReportAllSyntaxErrors also reports invalid YAML in documents that do not look like a route or a policy.
	ReportAllSyntaxErrors bool
	// ReadUnlisted also reads the routes in files that the kustomization of their folder does not list.
	ReadUnlisted bool
	// WithCluster says that a cluster is read too, which has the routes of charts and of other repositories.
	WithCluster bool
	// RemoteObjects, if set, returns stand-ins for the objects of a well-known remote resource.
	RemoteObjects func(url string) []framework.Map
	// Silence, if set, is called before Kustomize runs, and its result afterwards. Kustomize has no option to turn its warnings off, and
	// prints them without a file name.
	Silence func() (restore func())

	content      map[string][]byte         // every file that was added, or read from the Repository, by its absolute path
	undecoded    map[string][]byte         // the same files as they are on disk
	addedEntries map[string]*folderEntries // the same files, and the folders above them, by the folder that holds them
	addedFiles   []string                  // the absolute paths of the files that were passed to Add, in order
	displayNames map[string]string         // the name that the user wrote for each added file, by its absolute path
	unreadable   findingCollector          // about the files that were passed to AddUnreadable

	input     *framework.Input // the input of the migration, to which Read adds the objects
	documents []Document
	builds    []*build
	faults    []snapshot.Fault
	// releases includes those that the input drops because another one has the same name.
	releases []*framework.Object
	// isAssumedValues holds the files from which a release was made up.
	isAssumedValues map[string]bool
	// referenced holds the files that serve as patches, as data or as the values of a release.
	referenced     map[string]bool
	encryptedNames map[string]bool // of Secrets and ConfigMaps
	// encryptedData holds the encrypted Secrets and ConfigMaps, whose keys are still readable.
	encryptedData []Document
	// sources has the document from which each object of the input was made.
	sources map[*framework.Object]Document

	variableSources   map[string]variableSource // by sourceRef.String
	placeholders      map[string]string         // by the text between the braces
	nextPlaceholder   int
	variablesInOutput map[string]bool   // the variables whose placeholders occur in routes or policies
	unappliedDefaults map[string]string // the variable of each key of placeholders that stands for an expression with a default
	// uncertain lists the variables that matter to the migration, and whose values the input does not settle.
	uncertain          struct{ withDefault, overridable []string }
	usesFlux           bool
	hasFluxReleases    bool
	hasApplicationSets bool
}

// Document is one object as it would be deployed. Its Key has the final namespace.
type Document struct {
	manifests.Raw
	// UnreliableReason says why the cluster may have a different object, for example because its kustomization does not build. It
	// is usually "".
	UnreliableReason string
	// Built is set if the object is the output of a build. Its line numbers then do not match the user's files, except for Origin.
	Built bool
	// Unit is the same for the objects that are applied together: those of one build, or of the plain files in one folder.
	Unit string
	// Unlisted is set if the object is not deployed, and was read only because of Files.ReadUnlisted.
	Unlisted bool

	failure failure
	// file is the absolute path of the file that defines the object.
	file string
	// deployedFolder is the folder whose build has produced the object. For an object outside any build, it is the folder of its file.
	deployedFolder string
	// generator is the name of a generated ConfigMap before Kustomize has added a hash.
	generator string
	// overridable has the variables that were filled in with an overridableValue.
	overridable map[string]bool
}

func (f *Files) Add(name string, content []byte) {
	if f.content == nil {
		f.content = map[string][]byte{}
		f.undecoded = map[string][]byte{}
		f.displayNames = map[string]string{}
		f.addedEntries = map[string]*folderEntries{}
	}
	file := resolvePath(cmp.Or(f.WorkDir, "/"), name)
	if _, known := f.displayNames[file]; !known {
		f.store(file, content)
		f.displayNames[file] = path.Clean(name)
		f.addedFiles = append(f.addedFiles, file)
		added := f.entriesOf(path.Dir(file))
		added.files = append(added.files, file)
	}
}

// AddUnreadable records a file that may hold manifests, but was not read for the given reason.
func (f *Files) AddUnreadable(name, reason string) {
	f.unreadable.add(report.Different, name, "this file is skipped, because %s", reason)
}

// Read builds the kustomizations among the files, and adds the objects that would be deployed to in.
//
// A variable without a known value, such as ${DOMAIN}, is replaced by a placeholder. Apply the returned Replacer to the output of the
// migration, to turn each placeholder back into its variable.
func (f *Files) Read(in *framework.Input) *strings.Replacer {
	f.input = in
	f.documents, f.releases, f.nextPlaceholder = nil, nil, 0
	f.referenced, f.isAssumedValues, f.encryptedNames = map[string]bool{}, map[string]bool{}, map[string]bool{}
	collector := &findingCollector{}
	collector.merge(f.unreadable)
	for _, folder := range f.SkippedFolders {
		collector.add(report.Different, folder, "this folder is hidden or a symbolic link, so it is not searched; "+
			"if it has overlays of the input, name it, too")
	}
	f.variablesInOutput = map[string]bool{}
	f.placeholders, f.unappliedDefaults = map[string]string{}, map[string]string{}
	f.variableSources, f.uncertain.withDefault, f.uncertain.overridable = nil, nil, nil
	f.sources = map[*framework.Object]Document{}
	f.usesFlux, f.hasFluxReleases = f.Mentions(fluxGroup), f.Mentions("helm.toolkit.fluxcd.io")
	f.hasApplicationSets = slices.ContainsFunc(f.addedFiles, func(file string) bool {
		return bytes.Contains(f.content[file], []byte("ApplicationSet")) && slices.Contains(kindsIn(f.content[file]), "ApplicationSet")
	})

	f.builds = f.buildAll()
	deployed := filesOf(f.builds)
	for i, b := range f.builds {
		collector.merge(b.notes)
		for _, o := range b.objects {
			for _, d := range f.finishObject(b, o, collector) {
				d.Unit = strconv.Itoa(i)
				f.documents = append(f.documents, d)
			}
		}
	}
	for _, file := range f.addedFiles {
		if !deployed[file] && !isKustomization(file) {
			f.readLooseFile(file, collector)
		}
	}
	f.documents = slices.DeleteFunc(f.documents, func(d Document) bool { return f.reportIfMisspelt(d, collector) })
	for _, finding := range collector.findings {
		f.record(finding)
	}
	f.faults = collector.faults
	maps.Copy(in.UnparsablePolicies, collector.unreadablePolicies)
	// Add the unreliable objects first, because the input keeps only the first of two objects with the same name. For example, two overlays
	// produce the same Ingress, and one of them does not build. Its patch might have restricted access, so the unreliable Ingress must be the
	// one that is kept, and that fails closed.
	for _, d := range f.documents {
		if d.UnreliableReason != "" {
			f.addObject(d)
		}
	}
	for _, d := range f.documents {
		if d.UnreliableReason == "" {
			f.addObject(d)
		}
	}
	return f.reportVariablesAndRestore()
}

// Mentions reports whether any added file contains a text.
func (f *Files) Mentions(text string) bool {
	return slices.ContainsFunc(f.addedFiles, func(file string) bool { return bytes.Contains(f.content[file], []byte(text)) })
}

func (f *Files) Documents() []Document { return slices.Clone(f.documents) }

func (f *Files) readLooseFile(file string, collector *findingCollector) {
	// Suppose that the user has added apps/kustomization.yaml and apps/old.yaml, and the kustomization does not list old.yaml. That file
	// is not deployed, so it is left out. Standard input belongs to no folder, and is always read.
	wasAdded := func(name string) bool { return f.displayNames[name] != "" }
	folderHasKustomization := slices.ContainsFunc(kustomizationCandidates(path.Dir(file)), wasAdded)
	isOmitted := isOmittedByArgo(file, f.builds)
	if !folderHasKustomization && !isOmitted || f.displayNames[file] == "stdin" {
		f.documents = append(f.documents, f.looseDocuments(file, collector)...)
		return
	}
	if !slices.ContainsFunc(kindsIn(f.content[file]), f.affectsRouting) {
		return
	}
	switch {
	case !isOmitted:
		collector.add(report.Alike, f.displayName(file), "this file is left out, because the kustomization in its folder does not list it")
	case f.hasApplicationSets:
		collector.add(report.Different, f.displayName(file), "no Application deploys it, so it is left out; "+
			"if an ApplicationSet does, name only its folder, or read the cluster")
	}
	if f.ReadUnlisted {
		f.readUnlistedFile(file, collector)
	}
}

// readUnlistedFile leaves out what may be an unused patch, because a patch is not valid on its own.
func (f *Files) readUnlistedFile(file string, collector *findingCollector) {
	if slices.Contains(kindsIn(f.content[f.kustomizationIn(path.Dir(file))]), "Component") {
		return
	}
	for _, d := range f.looseDocuments(file, collector) {
		var route struct{ Spec struct{ Rules any } }
		if json.Unmarshal(d.JSON, &route) == nil && route.Spec.Rules != nil {
			d.Unit, d.Unlisted = file, true
			f.documents = append(f.documents, d)
		}
	}
}

func (f *Files) looseDocuments(file string, collector *findingCollector) (all []Document) {
	variables := f.substitutionFor(&deployment{})
	objects, _ := f.parseFile(file, variables.apply(f.content[file]), foundInFolder, collector)
	for _, raw := range objects {
		raw.Key.Namespace = cmp.Or(raw.Key.Namespace, f.Namespace)
		folder := path.Dir(file)
		all = append(all, Document{Raw: raw, Unit: folder, file: file, deployedFolder: folder, overridable: variables.overridable})
	}
	return f.withoutEncryptedData(all)
}

// An unreliable object fails closed, because the missing part may restrict access.
func (f *Files) addObject(d Document) {
	if d.Kind != "Secret" && !f.input.Reads(d.Kind) && !isRelease(d.Kind) {
		return
	}
	manifest := framework.Map{}
	if err := json.Unmarshal(d.JSON, &manifest); err != nil {
		return
	}
	if d.UnreliableReason != "" && d.Kind == "HelmRelease" {
		markValuesAsIncomplete(manifest, d.UnreliableReason)
	}
	o := framework.NewObject(d.Origin, manifest, d.Key.Namespace)
	o.Namespace = d.Key.Namespace // for NewObject, the namespace is only a default, but here it must override the manifest's own
	if d.UnreliableReason != "" {
		if f.affectsRouting(o.Kind) || o.Kind == "Service" {
			o.Get("metadata.name").FailClosed("%s", d.UnreliableReason)
		} else {
			o.UnreliableReason = d.UnreliableReason // only reported if a converter reads the object
		}
	}
	// Record which variables the converted routes and policies will contain, so that the report can list them. FromAnnotation marks an object
	// that an earlier migration has written, and such an object does not count.
	if !o.Annotation(framework.FromAnnotation).Exists() {
		f.recordUncertainVariables(d)
		if f.affectsRouting(o.Kind) {
			f.recordUsedPlaceholders(string(d.JSON))
		}
	}
	if isRelease(o.Kind) {
		f.releases = append(f.releases, o)
	}
	f.sources[o] = d
	f.input.Add(o)
}

// markValuesAsIncomplete handles an unreliable HelmRelease. The release may install the gateway that the user migrates from, such as
// ingress-nginx. Its unknown Helm values may restrict access to all routes, so those routes must fail closed.
//
// The migration already makes them fail closed if it cannot resolve an entry of spec.valuesFrom. So this function appends such an entry:
// the plain string reason, where a reference to a ConfigMap or Secret belongs.
func markValuesAsIncomplete(release framework.Map, reason string) {
	if spec, found := release["spec"].(framework.Map); found {
		sources, _ := spec["valuesFrom"].([]any)
		spec["valuesFrom"] = append(sources, reason)
	}
}

func (f *Files) addFinding(level report.Level, subject, format string, args ...any) {
	f.record(report.Finding{Level: level, Subject: subject, Message: fmt.Sprintf(format, args...)})
}

func (f *Files) record(finding report.Finding) {
	same := func(other report.Finding) bool {
		return other.Subject == finding.Subject && other.Message == finding.Message
	}
	if !slices.ContainsFunc(f.input.Findings, same) {
		f.input.Findings = append(f.input.Findings, finding)
	}
}

func (f *Files) affectsRouting(kind string) bool {
	const nonRoutingKinds = `ConfigMap Deployment DaemonSet Service EndpointSlice Namespace Certificate Issuer ClusterIssuer
		ValidatingWebhookConfiguration HelmRelease OCIRepository HelmChart HelmChartConfig Application`
	return f.input.Reads(kind) && !slices.Contains(strings.Fields(nonRoutingKinds), kind) && !strings.HasSuffix(kind, "NetworkPolicy")
}
