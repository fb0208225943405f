package nginxproc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/internal/statefile"
)

// File is a file that a configuration refers to, such as a certificate with its key. It lies in Config.FilesDir, and its name changes with its
// content.
type File struct {
	Path    string
	Content []byte
}

const (
	filesDirMode = 0o750
	// testPIDSuffix joins Config.PIDFile and the ID of the process that runs nginx -t.
	testPIDSuffix = ".test-"
)

// writeFiles writes the files that are missing or differ. It must precede the configuration that refers to them.
func (p *Proxy) writeFiles(files []File) error {
	if len(files) == 0 {
		return nil
	}
	if err := os.MkdirAll(p.cfg.FilesDir, filesDirMode); err != nil {
		return fmt.Errorf("make the folder of the certificates for backends: %w", err)
	}
	for _, f := range files {
		if filepath.Dir(f.Path) != filepath.Clean(p.cfg.FilesDir) {
			return fmt.Errorf("write %s: it is not in %s", f.Path, p.cfg.FilesDir)
		}
		have, err := os.ReadFile(f.Path)
		if err == nil && bytes.Equal(have, f.Content) {
			continue
		}
		if err := statefile.WriteExact(f.Path, f.Content, confMode); err != nil {
			return fmt.Errorf("write a certificate for backends: %w", err)
		}
	}
	return statefile.SyncFolder(p.cfg.FilesDir)
}

// removeLeftovers removes, once, what a killed process may have left: the candidate, unused key files, and the PID files of nginx -t.
func (p *Proxy) removeLeftovers() {
	if p.leftoversRemoved {
		return
	}
	p.leftoversRemoved = true
	if err := errors.Join(statefile.Remove(p.candidate()), p.removeTestPIDs(), p.pruneFiles()); err != nil {
		p.cfg.Log.Warn("cannot clean up after a killed process", "err", err)
	}
}

// removeTestPIDs removes the PID files of nginx -t whose process is gone.
func (p *Proxy) removeTestPIDs() error {
	if p.cfg.PIDFile == "" {
		return nil
	}
	found, err := filepath.Glob(p.testPIDPrefix() + "*")
	if err != nil {
		return fmt.Errorf("look for what nginx -t left: %w", err)
	}
	var errs []error
	for _, path := range found {
		pid, err := strconv.Atoi(strings.TrimPrefix(path, p.testPIDPrefix()))
		if err == nil && pid > 0 && errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
			errs = append(errs, statefile.Remove(path))
		}
	}
	return errors.Join(errs...)
}

// pruneFiles removes unused files, because they hold keys. A file is in use if the current configuration, the last good one, or a candidate of
// another process refers to it.
func (p *Proxy) pruneFiles() error {
	if p.cfg.FilesDir == "" {
		return nil
	}
	entries, err := os.ReadDir(p.cfg.FilesDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look for certificates that nobody uses: %w", err)
	}
	if len(entries) == 0 {
		return nil
	}
	beside, err := filepath.Glob(p.cfg.Conf + ".*")
	if err != nil {
		return fmt.Errorf("look for configurations: %w", err)
	}
	var texts []byte
	for _, conf := range append(beside, p.cfg.Conf) {
		text, err := os.ReadFile(conf)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("look for certificates that nobody uses: %w", err) // when in doubt, keep them all
		}
		texts = append(texts, text...)
	}
	var errs []error
	for _, e := range entries {
		path := filepath.Join(p.cfg.FilesDir, e.Name())
		if !bytes.Contains(texts, []byte(`"`+path+`"`)) {
			errs = append(errs, statefile.Remove(path))
		}
	}
	return errors.Join(errs...)
}
