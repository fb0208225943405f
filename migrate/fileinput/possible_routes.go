package fileinput

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"headgate/internal/lazyregexp"
	"headgate/ops/manifestfiles"
)

var (
	unsearchedFile = lazyregexp.New(`\.(j2|jinja2?|gotmpl|tmpl|tpl|tftpl|template|jsonnet|libsonnet|cue|tf)$|(^|/)\..*\.ya?ml$`)
	routeText      = lazyregexp.New(
		`(?m)\bkind"?\s*[:=]\s*["']?(Ingress|(Ingress|HTTP|GRPC|TLS|TCP|UDP)Route)\b|^\s*ingress:|resource "kubernetes_ingress`)
)

// PossibleRoutes returns the hidden manifests and the sources of other tools, such as Jsonnet or Terraform, that mention a route.
// It follows no symbolic link, and ignores what it cannot read.
func PossibleRoutes(paths, reportedFolders []string) (files []string) {
	for _, root := range paths {
		_ = fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
			path := filepath.Join(root, name)
			switch {
			case err != nil:
			case entry.IsDir() && (entry.Name() == ".git" || slices.Contains(reportedFolders, path)):
				return fs.SkipDir
			case entry.Type().IsRegular() && unsearchedFile.MatchString(name):
				if content, _ := manifestfiles.ReadFound(path); routeText.Match(content) {
					files = append(files, path)
				}
			}
			return nil //nolint:nilerr // an unreadable folder must not end the search
		})
	}
	return files
}
