package nginxproc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/lazyregexp"
	"headgate/internal/statefile"
)

// Conf is one rendered nginx.conf.
type Conf struct {
	Text []byte
	// Generation identifies this configuration. Text contains it, and nginx's workers report it once they run this configuration.
	Generation string
	// Files are the files that Text refers to, such as certificates. They are written before Text, and removed once no configuration on
	// disk refers to them.
	Files []File
}

// ConfError reports that `nginx -t` has rejected a configuration.
type ConfError struct {
	// Message is nginx's first error message, without the file name.
	Message string
	// Line is the line of the configuration that has the error, or 0 if nginx names none.
	Line   int
	Output string
}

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

func (p *Proxy) candidatePath() string { return p.cfg.Candidate }

func (p *Proxy) lastGoodPath() string { return p.cfg.Conf + ".last" }

// Test lets nginx check a configuration without loading it. The error is a *ConfError if nginx rejects the configuration. A configuration
// that passes may still fail later, because nginx -t runs no Lua.
func (p *Proxy) Test(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.writeAndTestCandidate(ctx, c)
	return errors.Join(err, statefile.Remove(p.candidatePath()), p.pruneFiles())
}

func (p *Proxy) writeAndTestCandidate(ctx context.Context, c Conf) error {
	if err := p.writeFiles(c.Files); err != nil {
		return err
	}
	if err := writeSynced(p.candidatePath(), c.Text); err != nil {
		return errors.Join(err, statefile.Remove(p.candidatePath()))
	}
	if err := p.runConfigTest(ctx, p.candidatePath()); err != nil {
		return errors.Join(err, statefile.Remove(p.candidatePath()))
	}
	return nil
}

func (p *Proxy) runConfigTest(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	if p.cfg.BeforeTest != nil {
		if err := p.cfg.BeforeTest(); err != nil {
			return err
		}
	}
	testedPath := path
	if p.cfg.ProxyDir != "" {
		var err error
		if testedPath, err = p.isolatedCopy(path); err != nil {
			return err
		}
		defer func() { _ = statefile.Remove(testedPath) }() // a leftover copy is no reason to refuse a configuration
	}
	flags := []string{"-t", "-q"}
	if p.cfg.PIDFile != "" {
		// nginx -t creates the PID file. Use a separate file per process, because an existing file may belong to another user.
		pidFile := p.testPIDPrefix() + strconv.Itoa(os.Getpid())
		flags = append(flags, pidArgument(pidFile)...)
		defer func() { _ = statefile.Remove(pidFile) }() // a leftover empty file is no reason to refuse a configuration
	}
	cmd := exec.CommandContext(ctx, p.cfg.Binary, p.arguments(testedPath, flags...)...)
	cmd.Env = nginxEnv()
	cmd.SysProcAttr = processAttributes(p.cfg.RunAs)
	out, runErr := cmd.CombinedOutput()
	// Even a failed test may have created log files. They belong to this process's user, but nginx's user must be able to write them.
	if err := makeLogsGroupWritable(p.cfg.LogDir); err != nil {
		return fmt.Errorf("let the proxy write its log files: %w", err)
	}
	var exit *exec.ExitError
	switch {
	case runErr == nil:
		return nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("nginx -t did not finish in time, so check whether this host is short of CPU or memory: %w", ctx.Err())
	case ctx.Err() != nil:
		return fmt.Errorf("run nginx -t: %w", ctx.Err())
	case errors.As(runErr, &exit) && exit.Exited(): // nginx has rejected the configuration, rather than being killed by a signal
		output := strings.ReplaceAll(string(out), testedPath, path) // The messages must name the real file, not the copy.
		return parseTestOutput(output, path)
	}
	return fmt.Errorf("run nginx -t: %w: %.200s", runErr, out)
}

// errorLine matches an error message of nginx. The line begins with "nginx:", or with a timestamp once nginx has read error_log.
// Examples are "nginx: [emerg] unknown directive" and "2025/01/02 10:00:00 [emerg] 7#7: unknown directive".
var errorLine = lazyregexp.New(`(?m)^(?:nginx:|[\d/]+ [\d:]+) \[(emerg|crit|alert|error)\] (?:\d+#\d+: )?(.*)$`)

func parseTestOutput(output, path string) *ConfError {
	confErr := &ConfError{Output: strings.TrimSpace(output)}
	matches := errorLine.FindAllStringSubmatch(output, -1)
	if len(matches) == 0 {
		confErr.Message, _, _ = strings.Cut(confErr.Output, "\n")
		if confErr.Message == "" {
			confErr.Message = "no reason given"
		}
		return confErr
	}
	const levelGroup, messageGroup = 1, 2
	confErr.Message = matches[0][messageGroup]
	// Prefer the first [emerg] message, which is the fatal error. Earlier messages may only concern an optional log file.
	fatalIndex := slices.IndexFunc(matches, func(match []string) bool { return match[levelGroup] == "emerg" })
	if fatalIndex >= 0 {
		confErr.Message = matches[fatalIndex][messageGroup]
	}
	// The message usually ends with " in PATH:LINE".
	before, line, found := strings.CutLast(confErr.Message, " in "+path+":")
	if n, err := strconv.Atoi(line); found && err == nil && n >= 0 {
		confErr.Message = before
		confErr.Line = n
	}
	confErr.Message = cmp.Or(confErr.Message, "no reason given")
	return confErr
}

func (p *Proxy) installCandidate() error {
	if err := statefile.Remove(p.lastGoodPath()); err != nil {
		return err
	}
	// Use a hard link instead of a rename, so that nginx.conf exists at all times.
	if err := os.Link(p.cfg.Conf, p.lastGoodPath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("save the last good configuration: %w", err)
	}
	if err := os.Rename(p.candidatePath(), p.cfg.Conf); err != nil {
		return fmt.Errorf("install the new configuration: %w", err)
	}
	return statefile.SyncFolder(filepath.Dir(p.cfg.Conf))
}

// If there is no last good configuration, restoreLastGood removes the new nginx.conf, so that nginx cannot start with it.
func (p *Proxy) restoreLastGood() (ok bool, err error) {
	err = os.Rename(p.lastGoodPath(), p.cfg.Conf)
	if errors.Is(err, os.ErrNotExist) {
		return false, statefile.Remove(p.cfg.Conf)
	}
	if err != nil {
		return false, fmt.Errorf("restore the last good configuration: %w", err)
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
