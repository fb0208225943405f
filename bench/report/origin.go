package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"headgate/bench/stage"
)

// origin identifies the commit and the machine on which a benchmark ran. All results of one run have the same origin.
type origin struct {
	Commit  string `json:"commit"`
	Machine string `json:"machine"`
	// MachineHash tells two machines of the same type apart, without naming them.
	MachineHash string `json:"machineHash"`
}

func (o origin) String() string {
	return fmt.Sprintf("commit %s on machine %s (%s)", o.Commit, o.MachineHash, o.Machine)
}

func currentOrigin(ctx context.Context) (origin, error) {
	commit, err := outputOf(ctx, "git", "rev-parse", "--short=12", "HEAD")
	if err != nil {
		return origin{}, err
	}
	// Ignore the files that this command generates, so that a single benchmark can be repeated after a complete run.
	// In a Git pathspec, the prefix ":!" excludes a path.
	changes, err := outputOf(ctx, "git", "status", "--porcelain", "--",
		":!"+pageFile, ":!"+methodFile, ":!"+budgetFile, ":!"+chartFile, ":!"+readmeFile, ":!bench/report")
	if err != nil {
		return origin{}, err
	}
	if changes != "" {
		return origin{}, fmt.Errorf("the figures must describe one commit; commit or remove these changes first:\n%s", changes)
	}
	version, err := outputOf(ctx, "bin/headgate", "version")
	if err != nil {
		return origin{}, err
	}
	if !strings.Contains(version, commit) {
		return origin{}, fmt.Errorf("bin/headgate is %q, but commit %s is checked out; run make bench-report, which builds it", version, commit)
	}
	return origin{Commit: commit, Machine: stage.Hardware(), MachineHash: machineHash()}, nil
}

// machineHash hashes both the hostname and the machine ID, because a container may lack either of them.
func machineHash() string {
	name, _ := os.Hostname()
	id, _ := os.ReadFile("/etc/machine-id")
	return fmt.Sprintf("%.4x", sha256.Sum256(append(id, name...))) // the first 4 bytes, as 8 hex digits
}

func outputOf(ctx context.Context, command ...string) (string, error) {
	out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", strings.Join(command, " "), err, out)
	}
	return strings.TrimSpace(string(out)), nil
}
