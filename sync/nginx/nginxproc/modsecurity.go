package nginxproc

import (
	"path/filepath"
	"slices"
	"strings"
)

// optionalModule finds a module among those of the configuration, or in the binary's own folder: one that was built for another
// nginx would not load.
func (s Search) optionalModule(b build, name string) string {
	if at := slices.IndexFunc(s.Modules, func(file string) bool { return filepath.Base(file) == name }); at >= 0 {
		return s.Modules[at]
	}
	if dir := s.folderWith([]string{b.modulesPath}, name); b.modulesPath != "" && dir != "" {
		return filepath.Join(dir, name)
	}
	return ""
}

// coreRules finds the files of Debian's modsecurity-crs. Its own list, owasp-crs.load, is in a syntax that only Apache reads.
func (s Search) coreRules() string {
	var found []string
	for _, file := range []struct {
		pattern  string
		optional bool
	}{
		{"/etc/modsecurity/crs/crs-setup.conf", false}, {"/etc/modsecurity/crs/REQUEST-*.conf", true},
		{"/usr/share/modsecurity-crs/rules/*.conf", false}, {"/etc/modsecurity/crs/RESPONSE-*.conf", true},
	} {
		pattern := filepath.Join(s.root(), file.pattern)
		if matches, err := filepath.Glob(pattern); err == nil && len(matches) > 0 {
			found = append(found, pattern)
		} else if !file.optional {
			return ""
		}
	}
	return strings.Join(found, string(filepath.ListSeparator))
}
