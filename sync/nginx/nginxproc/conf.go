package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/statefile"
)

// Conf is one rendered nginx.conf.
type Conf struct {
	Text []byte
	// Generation is written into Text, and reported by the workers that run it.
	Generation string
	// Files are those that Text refers to. They are written first, and removed once no configuration on disk refers to them.
	Files []File
}

// ConfError is a configuration that nginx does not accept (nginx -t).
type ConfError struct {
	// Message is nginx's first error message, without the file name.
	Message string
	// Line in the configuration; 0 when nginx names none.
	Line int
	// Output is the whole output of nginx.
	Output string
}

// Error implements error.
func (e *ConfError) Error() string {
	if e.Line > 0 {
		return fmt.Sprintf("nginx does not accept the configuration: %s (line %d)", e.Message, e.Line)
	}
	return "nginx does not accept the configuration: " + e.Message
}

const (
	testTimeout = 30 * time.Second
	confMode    = 0o640
)

func (p *Proxy) candidate() string { return p.cfg.Candidate }
func (p *Proxy) lastGood() string  { return p.cfg.Conf + ".last" }

// Test has nginx check a configuration without loading it. The error is a *ConfError when nginx does
// not accept it. A configuration that passes may still fail: nginx -t runs no Lua.
func (p *Proxy) Test(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.writeCandidate(ctx, c)
	return errors.Join(err, statefile.Remove(p.candidate()), p.pruneFiles())
}

// writeCandidate writes and syncs c beside the configuration, and has nginx check it. After an error only c.Files are left, which pruneFiles
// removes.
func (p *Proxy) writeCandidate(ctx context.Context, c Conf) error {
	if err := p.writeFiles(c.Files); err != nil {
		return err
	}
	if err := writeSynced(p.candidate(), c.Text); err != nil {
		return errors.Join(err, statefile.Remove(p.candidate()))
	}
	if err := p.test(ctx, p.candidate()); err != nil {
		return errors.Join(err, statefile.Remove(p.candidate()))
	}
	return nil
}

func (p *Proxy) test(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	if p.cfg.BeforeTest != nil {
		if err := p.cfg.BeforeTest(); err != nil {
			return err
		}
	}
	tested := path
	if p.cfg.ProxyDir != "" {
		var err error
		if tested, err = p.isolatedCopy(path); err != nil {
			return err
		}
		defer func() { _ = statefile.Remove(tested) }() // a leftover copy is no reason to refuse a configuration
	}
	more := []string{"-t", "-q"}
	if p.cfg.PIDFile != "" {
		// nginx -t creates the PID file. Each process uses its own, because it may not write that of another user.
		pid := p.testPIDPrefix() + strconv.Itoa(os.Getpid())
		more = append(more, pidArgument(pid)...)
		defer func() { _ = statefile.Remove(pid) }() // a leftover empty file is no reason to refuse a configuration
	}
	cmd := exec.CommandContext(ctx, p.cfg.Binary, p.arguments(tested, more...)...) //nolint:gosec // the administrator's own binary
	cmd.Env = environment()
	cmd.SysProcAttr = runAs(p.cfg.As)
	out, err := cmd.CombinedOutput()
	if err := shareLogs(p.cfg.LogDir); err != nil {
		return fmt.Errorf("let the proxy write its log files: %w", err)
	}
	var exit *exec.ExitError
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("run nginx -t: %w", ctx.Err())
	case errors.As(err, &exit) && exit.Exited():
		return parseTest(strings.ReplaceAll(string(out), tested, path), path)
	}
	return fmt.Errorf("run nginx -t: %w: %.200s", err, out)
}

// errorLine matches an error message of nginx. Once nginx has read the error_log directive, the line begins with a time instead of its name.
var errorLine = regexp.MustCompile(`(?m)^(?:nginx:|[\d/]+ [\d:]+) \[(emerg|crit|alert|error)\] (?:\d+#\d+: )?(.*)$`)

// parseTest reads what nginx -t wrote about the file at path.
func parseTest(output, path string) *ConfError {
	e := &ConfError{Output: strings.TrimSpace(output)}
	all := errorLine.FindAllStringSubmatch(output, -1)
	// [emerg] is what keeps nginx from starting. Earlier messages may be about a log that it can do without.
	first := max(0, slices.IndexFunc(all, func(m []string) bool { return m[1] == "emerg" }))
	if len(all) == 0 {
		e.Message, _, _ = strings.Cut(e.Output, "\n")
		if e.Message == "" {
			e.Message = "no reason given"
		}
		return e
	}
	e.Message = all[first][2]
	before, line, found := cutLast(e.Message, " in "+path+":")
	if n, err := strconv.Atoi(line); found && err == nil {
		e.Message = before
		e.Line = n
	}
	return e
}

func cutLast(s, sep string) (before, after string, found bool) {
	i := strings.LastIndex(s, sep)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}

// install makes the candidate the configuration and keeps the one before as the last good one.
func (p *Proxy) install() error {
	if err := statefile.Remove(p.lastGood()); err != nil {
		return err
	}
	if err := os.Link(p.cfg.Conf, p.lastGood()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("keep the last good configuration: %w", err)
	}
	if err := os.Rename(p.candidate(), p.cfg.Conf); err != nil {
		return fmt.Errorf("put the configuration in place: %w", err)
	}
	return statefile.SyncFolder(filepath.Dir(p.cfg.Conf))
}

// restore brings the last good configuration back. ok is false when there is none: then the new one
// is removed, so that nothing starts with it.
func (p *Proxy) restore() (ok bool, err error) {
	err = os.Rename(p.lastGood(), p.cfg.Conf)
	if errors.Is(err, os.ErrNotExist) {
		return false, statefile.Remove(p.cfg.Conf)
	}
	if err != nil {
		return false, fmt.Errorf("bring the last good configuration back: %w", err)
	}
	return true, statefile.SyncFolder(filepath.Dir(p.cfg.Conf))
}

func writeSynced(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, confMode)
	if err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	_, err = f.Write(text)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	return nil
}
