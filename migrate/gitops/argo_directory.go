package gitops

import (
	"bytes"
	"path"
	"regexp"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

// argoDirectory selects the files that an Argo CD Application deploys from a folder of plain manifests.
type argoDirectory struct {
	Recurse bool
	// Include and Exclude are glob patterns for paths relative to the folder.
	Include, Exclude string
}

func (f *Files) isPlainFolder(folder string) bool {
	_, isChart := f.load(path.Join(folder, "Chart.yaml"))
	return !isChart && f.kustomizationIn(folder) == ""
}

func (d argoDirectory) check(origin string) failure {
	for _, pattern := range []string{d.Include, d.Exclude} {
		if _, err := compileGlob(pattern); err != nil {
			return failure{File: origin, Reason: "its directory.include or directory.exclude is not a valid pattern"}
		}
	}
	return failure{}
}

// argoResources ignores an invalid pattern, so that all routes that it may be meant for fail closed.
func (f *Files) argoResources(folder string, d argoDirectory) []string {
	files := f.manifestsIn(folder, d)
	include, _ := compileGlob(d.Include)
	exclude, _ := compileGlob(d.Exclude)
	return slices.DeleteFunc(files, func(file string) bool {
		relative := strings.TrimPrefix(file, folder+"/")
		if include != nil && !include.MatchString(relative) || exclude != nil && exclude.MatchString(relative) {
			return true
		}
		content, _ := f.load(file)
		return bytes.Contains(content, []byte("+argocd:skip-file-rendering"))
	})
}

func (f *Files) manifestsIn(folder string, d argoDirectory) []string {
	files, folders := f.listFolder(folder)
	files = onlyManifests(files)
	if d.Recurse {
		for _, sub := range folders {
			files = append(files, f.manifestsIn(sub, d)...)
		}
	}
	return files
}

// isOmittedByArgo reports whether a file or folder that no build uses is below the folder of an Application, which could have deployed it.
func isOmittedByArgo(name string, builds []*build) bool {
	return slices.ContainsFunc(builds, func(b *build) bool { return b.Directory != nil && strings.HasPrefix(name, b.Folder+"/") })
}

// compileGlob returns nil for an empty pattern. In Argo CD, "*" also matches slashes, and {a,b} lists alternatives.
func compileGlob(pattern string) (*regexp.Regexp, error) {
	if pattern == "" {
		return nil, nil //nolint:nilnil // an empty pattern selects nothing and excludes nothing
	}
	var regex strings.Builder
	openBraces := 0
	for _, token := range globToken.FindAllString(pattern, -1) {
		switch {
		case token == "*":
			token = ".*"
		case token == "?":
			token = "."
		case token == "{":
			token = "(?:"
			openBraces++
		case token == "," && openBraces > 0:
			token = "|"
		case token == "}" && openBraces > 0:
			token = ")"
			openBraces--
		case token[0] == '[':
			token = strings.Replace(token, "[!", "[^", 1)
		default:
			token = regexp.QuoteMeta(strings.TrimPrefix(token, `\`))
		}
		regex.WriteString(token)
	}
	return regexp.Compile("^(?:" + regex.String() + ")$")
}

// globToken matches an escaped character, a class of characters, or any other single character.
var globToken = lazyregexp.New(`(?s)\\.|\[[^\]]+\]|.`)
