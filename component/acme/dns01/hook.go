package dns01

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// hook is the path of an administrator's program that adds and removes the TXT records for ACME's DNS-01 challenge. It is called as
// "PROGRAM present|cleanup NAME VALUE", like the "exec" provider of the ACME client lego.
type hook string

func (h hook) Add(ctx context.Context, r Record) error    { return h.run(ctx, "present", r) }
func (h hook) Remove(ctx context.Context, r Record) error { return h.run(ctx, "cleanup", r) }

// The program's stderr goes to the daemon's journal instead of into the error, because it may contain credentials, and tenants can read the
// error.
func (h hook) run(ctx context.Context, verb string, r Record) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	cmd := command(ctx, string(h), verb, r.Name, r.Value)
	cmd.Env = append(cmd.Env, "HEADGATE_ACME_ZONE="+r.Zone)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("acme.dns.hook failed (the daemon's journal may show why): %w", errors.Join(err, ctx.Err()))
	}
	return nil
}

// The program inherits only the environment variables that it needs to reach an API. When ctx ends, its whole process group is killed, so
// that a child such as curl cannot change the zone later.
func command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...) // the administrator's program; no argument is parsed by a shell
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	for _, name := range append(proxyVariables(), "NO_PROXY", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR") {
		if value, isSet := os.LookupEnv(name); isSet {
			cmd.Env = append(cmd.Env, name+"="+value)
		}
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second // Do not wait forever for a surviving child that keeps the output pipes open.
	return cmd
}

func proxyVariables() []string {
	return []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"}
}
