package docs

import (
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/markdown"
	"headgate/test/kit/product"
	"headgate/test/kit/search"
)

// packagedManual returns the files of the manual that packaging/nfpm.yaml installs, by their installed paths.
func packagedManual(t *testing.T) map[string]string {
	t.Helper()
	product.DependOnSources(t, "docs", "ansible", "packaging")
	staged := filepath.Join(t.TempDir(), "doc")
	if output, err := exec.CommandContext(t.Context(), "../../../packaging/manual.sh", staged).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	files := map[string]string{}
	entry := search.Compile(t, `src: "build/package/doc/([^"]+)", dst: (\S+),`)
	for _, m := range entry.FindAll(product.Read(t, "../../../packaging/nfpm.yaml")) {
		sources, err := filepath.Glob(filepath.Join(staged, m[1]))
		product.Must(t, err)
		for _, source := range sources {
			if info, err := os.Stat(source); err == nil && !info.IsDir() {
				files[path.Join(m[2], filepath.Base(source))] = product.Read(t, source)
			}
		}
	}
	return files
}

func TestThePackagedManualHasNoDeadLinks(t *testing.T) {
	link := search.Compile(t, `\]\(([^)\s#]+)[^)\s]*\)`)
	files := packagedManual(t)
	for name, text := range files {
		if path.Ext(name) != ".md" {
			continue
		}
		_, prose := markdown.Split(text)
		for _, m := range link.FindAll(prose) {
			isExternal := strings.Contains(m[1], ":")
			if _, isPackaged := files[path.Join(path.Dir(name), m[1])]; !isPackaged && !isExternal {
				t.Errorf("%s: the link to %s leads to nothing in the packages", name, m[1])
			}
		}
	}
}
