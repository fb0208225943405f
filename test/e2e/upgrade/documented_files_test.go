package upgrade

import (
	"bytes"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/ops/backup"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
)

// Every path that docs/reference/files.md documents needs a sample of the newest release: a file in its folder in testdata, or an entry of
// the backup archive in that folder.

var sampleFolders = map[string]string{
	"/etc/headgate/":     "etc",
	"/var/lib/headgate/": "*state", // state, new-host-state and cluster-state
	"/run/headgate/":     "run",
	"/var/log/headgate/": "log",
}

// withoutSample gives the reason for each documented path that has no sample. Add files that are newer than samples.Previous here.
var withoutSample = map[string]string{
	"/etc/headgate/kubeconfig": "Kubernetes defines its format",
	"/run/headgate/tls/":       "the daemon writes it again from applied.json and includes.json",
	"/tmp/headgate-acme.sh-*/": "it is deleted after each challenge",

	"/var/lib/headgate/host-names.json": "it is new in 1.3",
}

func TestEveryDocumentedFileHasASample(t *testing.T) {
	archive, err := backup.Read(bytes.NewReader(samples.Previous.HostFile(t, "backup.tar.gz")))
	product.Must(t, err)
	documented := documentedPaths(t)
	for _, path := range documented {
		inBackup := slices.ContainsFunc(archive.Entries, func(e backup.Entry) bool { return e.Path == filepath.Clean(path) })
		if !inBackup && !hasSample(path) && withoutSample[path] == "" {
			t.Errorf("files.md lists %s, but release %s has no sample of it; if the file is new, add it to withoutSample", path, samples.Previous)
		}
	}
	for path := range withoutSample {
		if !slices.Contains(documented, path) {
			t.Errorf("files.md no longer lists %s: remove it from withoutSample", path)
		}
		if hasSample(path) {
			t.Errorf("%s now has a sample: remove it from withoutSample", path)
		}
	}
}

func hasSample(path string) bool {
	for folder, sampleFolder := range sampleFolders {
		if name, found := strings.CutPrefix(path, folder); found {
			matches, _ := filepath.Glob(filepath.Join(samples.Previous.Path(sampleFolder), name)) // an invalid pattern matches nothing
			return len(matches) > 0
		}
	}
	return false
}

// documentedPaths returns the paths in the first column of the tables in files.md. A relative path continues the last absolute path.
func documentedPaths(t *testing.T) []string {
	t.Helper()
	// The page lists the cache folders as a range. Turn that range into one glob pattern.
	page := strings.Replace(string(read(t, "../../../docs/reference/files.md")), "cache00/` to `cache63/", "cache*/", 1)
	inBackticks := regexp.MustCompile("`([^`]+)`")
	firstCellOfRow := regexp.MustCompile(`(?m)^\|[^|]*`)
	var paths []string
	var folder string
	for _, cell := range firstCellOfRow.FindAllString(page, -1) {
		for _, match := range inBackticks.FindAllStringSubmatch(cell, -1) {
			if name := match[1]; filepath.IsAbs(name) {
				folder = name
				paths = append(paths, folder)
			} else {
				paths = append(paths, folder+name)
			}
		}
	}
	return paths
}
