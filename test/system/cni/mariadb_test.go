package cni

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/cnilab"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// MariaDB blocks an address after 100 aborted connects in a row. The test reads that counter instead of waiting for the limit.
func TestMariaDBDoesNotNoticeProbes(t *testing.T) {
	needs.OrSkip(t, needs.Programs("mariadbd", "mariadb", "mariadb-install-db"))
	lab := newLab(t, cnilab.Config{CNI: cnilab.Cilium})
	pod := lab.Pods()[0]
	query := startMariaDB(t, lab, pod)
	pod.Shell(`nft 'add table ip count; add chain ip count in { type filter hook input priority 0; }
		add rule ip count in tcp dport 3306 tcp flags == syn counter'`)
	exposePods(t, lab, "db", []*cnilab.Pod{pod})
	lab.ExposeApp("db", "db", "", "type: LoadBalancer, ports: [{port: 80, targetPort: 3306}]")
	edge := lab.Local.AddEdge(fastProbes + "loadBalancer: {pools: [{name: lan, addresses: [10.50.0.150/32]}]}").Start()
	awaitProbes := func(want int) {
		lab.Await(func() error {
			packets := regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(pod.Shell("nft list table ip count"))[1]
			if got, _ := strconv.Atoi(packets); got < want {
				return fmt.Errorf("%d of %d probes have arrived", got, want)
			}
			return nil
		})
	}
	awaitProbes(15)
	lab.CloseAPI() // adds the probes of the quarantine
	awaitProbes(40)

	// A probe becomes visible if a busy machine stalls the daemon for 200 ms in the middle of it.
	const tolerated = 1
	aborted := query("select variable_value from information_schema.global_status where variable_name = 'aborted_connects'")
	if count, err := strconv.Atoi(aborted); err != nil || count > tolerated {
		t.Errorf("MariaDB has counted %s aborted connects", aborted)
	}
	query("create user app identified by 'test'")
	edge.Shell("mariadb --no-defaults --skip-ssl --host %s --user app --password=test --execute 'select 1'", pod.IPv4)
}

func startMariaDB(t *testing.T, lab *cnilab.Lab, pod *cnilab.Pod) (query func(sql string) string) {
	dir := t.TempDir()
	socket, nsswitch := filepath.Join(dir, "socket"), filepath.Join(dir, "nsswitch.conf")
	options := "--no-defaults --user=root --innodb-log-file-size=8M --datadir=" + filepath.Join(dir, "data")
	pod.Shell("mariadb-install-db %s", options)
	// MariaDB looks up the name of each client, and the lab has no name server.
	product.Replace(t, nsswitch, "passwd: files\ngroup: files\nhosts: files\n")
	pod.Run(t, "mariadb", "unshare", "--mount", "sh", "-ec",
		fmt.Sprintf("mount --bind %s /etc/nsswitch.conf; exec mariadbd %s --socket=%s", nsswitch, options, socket))
	run := func(sql string) (string, error) {
		return pod.Exec("mariadb", "--no-defaults", "--socket", socket, "--skip-column-names", "--execute", sql)
	}
	lab.Await(func() error {
		_, err := run("select 1")
		return err
	})
	return func(sql string) string {
		out, err := run(sql)
		product.Must(t, err)
		return strings.TrimSpace(out)
	}
}
