package dns01

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"headgate/config"
)

// adapter is a shell script that loads acme.sh and a provider's script, and calls one function of that script.
//
//go:embed acmesh.sh
var adapter string

// AcmeSh is a Provider that adds the TXT records for DNS-01 with the DNS scripts of an installed acme.sh. It uses no other part of
// acme.sh, so headgate still manages the account, keys and orders. It is safe for concurrent use.
type AcmeSh struct {
	settings config.AcmeSh
	log      *slog.Logger
	// lock is a mutex that supports cancellation, and is held while a script runs. Some scripts download a zone, edit it and upload it
	// again, so two at a time would undo each other's change.
	lock chan struct{}
	// homes holds, for each added record, the temporary folder that the script gets as $HOME. Some scripts save the record's ID there, and
	// need that ID to remove the record later.
	homes sync.Map // from Record to string
}

// NewAcmeSh returns the Provider.
func NewAcmeSh(settings config.AcmeSh, log *slog.Logger) *AcmeSh {
	return &AcmeSh{settings: settings, log: log, lock: make(chan struct{}, 1)}
}

// Installation holds the paths of acme.sh and of the configured provider's script.
type Installation struct{ Program, Script string }

// FindAcmeSh locates acme.sh and the provider's script, without running either. Its errors name the setting to correct.
func FindAcmeSh(settings config.AcmeSh) (Installation, error) {
	program := settings.Program
	if program == "" {
		var err error
		if program, err = exec.LookPath("acme.sh"); err != nil {
			return Installation{}, errors.New("acme.dns.acmeSh.program: acme.sh is not in PATH; install it, or write its path")
		}
	}
	program, err := filepath.EvalSymlinks(program) // Debian's /usr/bin/acme.sh is a link into the folder that has dnsapi
	if err != nil {
		return Installation{}, fmt.Errorf("acme.dns.acmeSh.program: %w", err)
	}
	if info, err := os.Stat(program); err == nil && info.IsDir() {
		return Installation{}, fmt.Errorf("acme.dns.acmeSh.program: %s is a folder; write the path of the file acme.sh in it", program)
	}
	folder := filepath.Join(filepath.Dir(program), "dnsapi")
	script := filepath.Join(folder, settings.Provider+".sh")
	if _, err := os.Stat(script); errors.Is(err, fs.ErrNotExist) {
		return Installation{}, fmt.Errorf("acme.dns.acmeSh.provider: there is no %s.sh in %s; write the name of a script in that folder",
			settings.Provider, folder)
	} else if err != nil {
		return Installation{}, fmt.Errorf("acme.dns.acmeSh.provider: %w", err)
	}
	return Installation{Program: program, Script: script}, nil
}

func (a *AcmeSh) Add(ctx context.Context, r Record) error {
	return a.withLock(ctx, func() error {
		home, err := os.MkdirTemp("", "headgate-acme.sh-")
		if err != nil {
			return fmt.Errorf("create a folder for acme.sh: %w", err)
		}
		a.homes.Store(r, home)
		return a.call(ctx, a.settings.Provider+"_add", r, home)
	})
}

func (a *AcmeSh) Remove(ctx context.Context, r Record) error {
	stored, _ := a.homes.LoadAndDelete(r)
	home, wasAdded := stored.(string)
	if !wasAdded {
		return nil
	}
	err := a.withLock(ctx, func() error { return a.call(ctx, a.settings.Provider+"_rm", r, home) })
	return errors.Join(err, os.RemoveAll(home))
}

func (a *AcmeSh) withLock(ctx context.Context, change func() error) error {
	select {
	case a.lock <- struct{}{}:
		defer func() { <-a.lock }()
		return change()
	case <-ctx.Done():
		return fmt.Errorf("wait for acme.sh to finish other changes: %w", ctx.Err())
	}
}

// The script's output stays out of the returned error, because tenants can read that error and the output may reveal details of the DNS
// account.
func (a *AcmeSh) call(ctx context.Context, function string, r Record, home string) error {
	installed, err := FindAcmeSh(a.settings)
	if err != nil {
		return err
	}
	credentials, err := ReadVariables(a.settings.CredentialsFile)
	if err != nil {
		return fmt.Errorf("acme.dns.acmeSh.credentialsFile: %w", err)
	}
	if !plainName.MatchString(r.Name) { // Special characters are unsafe, because the scripts put the name into sed programs and URLs.
		return errors.New("the name contains characters other than letters, digits, - and _")
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	cmd := command(ctx, "/bin/sh", "-c", adapter, installed.Program, installed.Script, function, strings.TrimSuffix(r.Name, "."), r.Value)
	var names []string
	for _, v := range credentials {
		cmd.Env = append(cmd.Env, v.Name+"="+v.Value)
		names = append(names, v.Name)
	}
	cmd.Env = append(cmd.Env, "HOME="+home, "HEADGATE_CREDENTIALS="+strings.Join(names, " "))
	cmd.Dir = home
	var output limitedOutput
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Run(); err != nil {
		a.log.Warn("acme.sh failed", "function", function, "record", r.Name, "output", lastLines(redact(output.String(), credentials)))
		return fmt.Errorf("%s of acme.sh failed, and the daemon's journal has its output: %w", function, cmp.Or(ctx.Err(), err))
	}
	return nil
}

type limitedOutput struct {
	text      []byte
	truncated bool
}

func (o *limitedOutput) Write(p []byte) (int, error) {
	const maxBytes = 256 << 10
	o.truncated = o.truncated || len(o.text)+len(p) > maxBytes
	if !o.truncated {
		o.text = append(o.text, p...)
	}
	return len(p), nil
}

// String drops a truncated last line, which could end with half of a credential that redact would not recognise.
func (o *limitedOutput) String() string {
	if o.truncated {
		return string(o.text[:bytes.LastIndexByte(o.text, '\n')+1])
	}
	return string(o.text)
}

// The reason for a failure is usually at the end.
func lastLines(output string) string {
	const maxRunes = 2000
	text := []rune(strings.ReplaceAll(strings.TrimSpace(output), "\n", " | "))
	return string(text[max(0, len(text)-maxRunes):])
}
