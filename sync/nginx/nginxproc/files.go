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

// File is a file that nginx.conf refers to, such as a certificate with its key. Path must be in Config.FilesDir. The caller must choose
// another Path whenever the content changes.
type File struct {
	Path    string
	Content []byte
}

const (
	filesDirMode  = 0o750
	testPIDSuffix = ".test-"
)

// writeFiles must run before the configuration that refers to the files is written.
func (p *Proxy) writeFiles(files []File) error {
	if len(files) == 0 {
		return nil
	}
	if err := os.MkdirAll(p.cfg.FilesDir, filesDirMode); err != nil {
		return fmt.Errorf("make the folder of the certificates for endpoints: %w", err)
	}
	for _, f := range files {
		if filepath.Dir(f.Path) != filepath.Clean(p.cfg.FilesDir) {
			return fmt.Errorf("write %s: it is not in %s", f.Path, p.cfg.FilesDir)
		}
		existing, err := os.ReadFile(f.Path)
		if err == nil && bytes.Equal(existing, f.Content) {
			continue
		}
		if err := statefile.WriteExact(f.Path, f.Content, confMode); err != nil {
			return fmt.Errorf("write a certificate for endpoints: %w", err)
		}
	}
	return statefile.SyncFolder(p.cfg.FilesDir)
}

// removeLeftovers cleans up after a killed headgate process. Only the first call does anything.
func (p *Proxy) removeLeftovers() {
	if p.leftoversRemoved {
		return
	}
	p.leftoversRemoved = true
	err := errors.Join(statefile.Remove(p.candidatePath()), p.removeTestPIDFiles(), p.pruneFiles())
	if err != nil {
		p.cfg.Log.Warn("cannot clean up after a killed process", "err", err)
	}
}

func (p *Proxy) removeTestPIDFiles() error {
	if p.cfg.PIDFile == "" {
		return nil
	}
	found, err := filepath.Glob(p.testPIDPrefix() + "*")
	if err != nil {
		return fmt.Errorf("list the leftover PID files of nginx -t: %w", err)
	}
	var errs []error
	for _, path := range found {
		pid, err := strconv.Atoi(strings.TrimPrefix(path, p.testPIDPrefix()))
		if err != nil || pid <= 0 {
			continue
		}
		err = unix.Kill(pid, 0)
		if errors.Is(err, unix.ESRCH) {
			errs = append(errs, statefile.Remove(path))
		}
	}
	return errors.Join(errs...)
}

// pruneFiles removes unused files from FilesDir, because they may contain private keys. A file is in use if its path appears in
// nginx.conf or in a sibling "nginx.conf.*": the last good configuration, or a candidate that another process is testing.
func (p *Proxy) pruneFiles() error {
	if p.cfg.FilesDir == "" {
		return nil
	}
	entries, err := os.ReadDir(p.cfg.FilesDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look for unused certificates: %w", err)
	}
	if len(entries) == 0 {
		return nil
	}
	siblings, err := filepath.Glob(p.cfg.Conf + ".*")
	if err != nil {
		return fmt.Errorf("list the nginx configuration files: %w", err)
	}
	var allConfText []byte
	for _, conf := range append(siblings, p.cfg.Conf) {
		text, err := os.ReadFile(conf)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("look for unused certificates: %w", err) // when in doubt, keep them all
		}
		allConfText = append(allConfText, text...)
	}
	var errs []error
	for _, e := range entries {
		path := filepath.Join(p.cfg.FilesDir, e.Name())
		isReferenced := bytes.Contains(allConfText, []byte(`"`+path+`"`)) // nginx.conf always has these paths in quotes.
		if !isReferenced {
			errs = append(errs, statefile.Remove(path))
		}
	}
	return errors.Join(errs...)
}
