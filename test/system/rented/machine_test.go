package rented

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
)

// patience limits each command and each wait that has no budget of its own.
const patience = 90 * time.Second

// machine is a host with its own hostname, /etc and /run, so that it can use the default paths.
type machine struct {
	*labhost.Host

	lab *lab
	pid int // of its first process
}

// boot gives the host its namespaces. Its processes end with the test, because they are in a PID namespace. The workstation has none,
// because it could not enter those of the other machines from there.
func (l *lab) boot(t *testing.T, host *labhost.Host) *machine {
	argv := append(append([]string{"env", "-i"}, l.env...), "unshare", "--mount", "--uts", "--kill-child")
	if host.Name != "workstation" {
		argv = append(argv, "--pid", "--mount-proc")
	}
	first := host.Run(t, "machine", append(argv, "bash", "testdata/machine.sh", host.Name)...)
	product.AwaitText(t, "ready", first.Log)
	m := &machine{Host: host, lab: l, pid: labhost.Children(first.PID())[0]}
	product.Replace(t, filepath.Join(l.dir, host.Name+".pid"), strconv.Itoa(m.pid))
	return m
}

// try runs a script in the machine's home folder, and returns all its output.
func (m *machine) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "testdata/bin/ssh", m.Name, "set -e -o pipefail\n"+script)
	cmd.Env, cmd.WaitDelay = m.lab.env, time.Second
	output, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %s: %w\n%s", m.Name, script, err, output)
	}
	return string(output), err
}

func (m *machine) run(t *testing.T, script string) string {
	t.Helper()
	output, err := m.try(script)
	product.Must(t, err)
	return output
}

// awaitOutput repeats a command until it prints the text. It ignores the exit code, which reports the fault that a test has caused.
func (m *machine) awaitOutput(t *testing.T, command, text string) (output string) {
	t.Helper()
	await(t, func() error {
		if output, _ = m.try(command); !strings.Contains(output, text) {
			return fmt.Errorf("%s: `%s` does not print %q:\n%s", m.Name, command, text, output)
		}
		return nil
	})
	return output
}

// configure replaces top-level keys of headgate.yaml and runs the command apply. It undoes the change in the same way after the test.
func (m *machine) configure(t *testing.T, settings, apply string) {
	t.Helper()
	path := fmt.Sprintf("/proc/%d/root/etc/headgate/headgate.yaml", m.pid)
	original := product.Read(t, path)
	var keys, changed map[string]any
	product.Must(t, yaml.Unmarshal([]byte(original), &keys))
	product.Must(t, yaml.Unmarshal([]byte(settings), &changed))
	maps.Copy(keys, changed)
	maps.DeleteFunc(keys, func(_ string, value any) bool { return value == nil })
	text, err := yaml.Marshal(keys)
	product.Must(t, err)
	write := func(text []byte) {
		product.Must(t, os.WriteFile(path, text, 0o600))
		m.run(t, apply)
	}
	t.Cleanup(func() { write([]byte(original)) })
	write(text)
}

// change runs a script now, and another one after the test.
func (m *machine) change(t *testing.T, script, undo string) {
	t.Helper()
	m.run(t, script)
	t.Cleanup(func() { m.run(t, undo) })
}

// startHAProxy forwards HTTP from a list of addresses to the pod on node1 until the test ends.
func (m *machine) startHAProxy(t *testing.T, addresses string) {
	t.Helper()
	m.change(t, `cat >haproxy.cfg <<END
listen web
	mode http
	bind `+addresses+`
	timeout connect 5s
	timeout client 60s
	timeout server 60s
	server pod 10.42.1.2:8080
END
		haproxy -D -f haproxy.cfg -p /run/haproxy.pid`, `kill "$(</run/haproxy.pid)"`)
}

func (m *machine) log(unit string) string {
	text, _ := os.ReadFile(filepath.Join(m.lab.dir, m.Name, unit+".log")) // A unit that never ran has no log.
	return string(text)
}

func listen(t *testing.T, host *labhost.Host, address string) (listener net.Listener) {
	t.Helper()
	product.Must(t, host.Namespace.Do(func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}))
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}

// await returns how long check took to succeed. It polls slowly, because a check may start a process.
func await(t *testing.T, check func() error) time.Duration {
	t.Helper()
	began := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(began) > patience {
			t.Fatalf("not within %s: %v", patience, err)
		}
		time.Sleep(300 * time.Millisecond) // the interval of the poll
	}
	return time.Since(began)
}

// hold fails the test unless check succeeds throughout the duration.
func hold(t *testing.T, duration time.Duration, check func() error) {
	t.Helper()
	for began := time.Now(); time.Since(began) < duration; time.Sleep(300 * time.Millisecond) { // the interval of the poll
		if err := check(); err != nil {
			t.Fatalf("after %s: %v", time.Since(began).Round(time.Second), err)
		}
	}
}
