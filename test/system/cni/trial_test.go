package cni

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/metadata"

	"headgate/test/kit/cnilab"
	"headgate/test/kit/markdown"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// servedByOthers tempts a controller to write: it has a foreign status, a request for a certificate, a broken reference, and a Service
// that waits for an address.
const servedByOthers = `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: k8s.io/ingress-nginx}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: pending}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, ports: [{port: 5432}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: nginx
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: broken, annotations: {headgate.io/acme: "true"}}
spec:
  ingressClassName: nginx
  rules:
  - host: broken.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: missing, port: {number: 80}}}}]}`

// TestTrial runs the commands of docs/start/try-it.md as they are printed, and then once more without its routes.
func TestTrial(t *testing.T) {
	needs.OrSkip(t, needs.Programs("kubectl", "curl", "setpriv"))
	product.DependOnSources(t, "docs/start")
	blocks, _ := markdown.Split(product.Read(t, "../../../docs/start/try-it.md"))
	if len(blocks) != 4 {
		t.Fatalf("the page has %d code blocks, want the trial, HTTPS, a Service without an Ingress, and the undo", len(blocks))
	}
	trial, https := splitCommands(blocks[0]), splitCommands(blocks[1])
	withoutIngress, undo := splitCommands(blocks[2]), splitCommands(blocks[3])
	if len(trial) > 5 || strings.Contains(blocks[0].Text, "&&") || strings.Contains(blocks[0].Text, ";") {
		t.Fatalf("want at most five commands: %q", trial)
	}

	lab := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, IPTables: true})
	lab.API.Delete(t, "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: headgate}}")
	lab.API.Delete(t, "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, namespace: default}}")
	lab.API.Apply(t, servedByOthers)
	_, err := lab.API.Client.NetworkingV1().Ingresses("default").Patch(t.Context(), "shop", types.MergePatchType,
		[]byte(`{"status": {"loadBalancer": {"ingress": [{"ip": "10.50.0.11"}]}}}`), metav1.PatchOptions{}, "status")
	product.Must(t, err)
	term := openTerminal(t, lab)
	product.AwaitText(t, "true true true", func() string {
		return term.run("kubectl get endpointslices -l kubernetes.io/service-name=shop -o jsonpath='{..conditions.ready}'")
	})
	const describeWorkstation = "ip -4 route; ss -Hltn; find ~ -path ~/.kube/cache -prune -o -print; cksum ~/.kube/config"
	objectsBefore, workstationBefore := objectVersions(t, lab), term.run(describeWorkstation)

	const fromPod = `"Pod":"web-`
	term.expect(fromPod, trial...)
	term.expect(fromPod, https...)
	term.expect(fromPod, withoutIngress...)
	term.expect("shop.example.com", "headgate routes")
	term.expect("http://127.0.0.1:9792", "headgate dashboard")
	term.expectNoUnit("headgate status")
	term.run(undo...)

	term.run(trial[1:3]...)
	product.AwaitText(t, "PodsUnreachable", func() string { return term.run("headgate status || true") })
	term.expect("→ headgate reach", "headgate status || true")
	term.expectNoUnit("headgate status || true", "headgate reach || true")
	term.run(withoutIngress[0])
	product.AwaitText(t, `"way": "nodeport"`, func() string { return term.run("headgate reach default/web -o json || true") })
	term.expect(fromPod, withoutIngress[1])
	advice := term.run("headgate reach -o json || true")
	for _, command := range regexp.MustCompile(`ip route add \S+ via [0-9.]+`).FindAllString(advice, -1) {
		term.run("sudo " + command + " proto 172")
	}
	term.expect(fromPod, trial[3:]...)
	term.run(undo...)

	if diff := cmp.Diff(objectsBefore, objectVersions(t, lab)); diff != "" {
		t.Errorf("the trial has changed the cluster (-before +after):\n%s", diff)
	}
	if diff := cmp.Diff(workstationBefore, term.run(describeWorkstation)); diff != "" {
		t.Errorf("the undo has not restored the workstation (-before +after):\n%s", diff)
	}
	lab.AwaitNodePorts()
}

func splitCommands(block markdown.Block) (commands []string) {
	for line := range strings.Lines(strings.ReplaceAll(block.Text, "\\\n", "")) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			commands = append(commands, line)
		}
	}
	return commands
}

// objectVersions returns the resource version of every object of every kind, except the Lease that the API server keeps renewing.
func objectVersions(t *testing.T, lab *cnilab.Lab) map[string]string {
	lists, err := lab.API.Client.Discovery().ServerPreferredResources()
	product.Must(t, err)
	resources, err := discovery.GroupVersionResources(discovery.FilteredBy(discovery.SupportsAllVerbs{Verbs: []string{"watch"}}, lists))
	product.Must(t, err)
	client, versions := metadata.NewForConfigOrDie(lab.API.Config()), map[string]string{}
	for resource := range resources {
		objects, err := client.Resource(resource).List(t.Context(), metav1.ListOptions{LabelSelector: "!apiserver.kubernetes.io/identity"})
		product.Must(t, err)
		for _, o := range objects.Items {
			versions[fmt.Sprint(resource.GroupResource(), " ", o.Namespace, "/", o.Name)] = o.ResourceVersion
		}
	}
	if key := "ingresses.networking.k8s.io default/shop"; versions[key] == "" {
		t.Fatalf("%s is not among %v", key, versions)
	}
	return versions
}

// terminal is one bash session on a workstation, so variables and background jobs carry over.
type terminal struct {
	t      *testing.T
	input  io.Writer
	output *bufio.Scanner
}

// The shell stays root, so that sudo needs no privilege of its own. bin/headgate runs as the user nobody instead.
const prepareWorkstation = `
mkdir -p home/.kube tools checkout/bin
cp "$1" tools/headgate-binary
cp "$2" home/.kube/config
printf '#!/bin/sh\nexec "$@"\n' >tools/sudo
printf '#!/bin/sh\nexec setpriv --reuid 65534 --regid 65534 --clear-groups headgate-binary "$@"\n' >checkout/bin/headgate
chmod 755 tools tools/* checkout checkout/bin checkout/bin/*
chown -R 65534:65534 home`

func openTerminal(t *testing.T, lab *cnilab.Lab) *terminal {
	dir := product.PublicDir(t)
	workstation := lab.Local.AddWorkstation()
	_, err := workstation.Exec("env", "--chdir", dir, "sh", "-ec", prepareWorkstation, "sh", headgateBinary, lab.API.KubeconfigPath)
	product.Must(t, err)
	cmd := exec.Command("bash", "-o", "pipefail")
	cmd.Dir = dir + "/checkout"
	cmd.Env = append(product.ProxyVariables(), "HOME="+dir+"/home", "PATH="+dir+"/tools:"+os.Getenv("PATH"))
	input, err := cmd.StdinPipe()
	product.Must(t, err)
	output, err := cmd.StdoutPipe()
	product.Must(t, err)
	product.Must(t, workstation.Namespace.Start(cmd))
	t.Cleanup(func() {
		_ = input.Close()
		_ = cmd.Wait()
		if log, err := os.ReadFile(filepath.Join(dir, "home", "headgate-trial.log")); err == nil {
			t.Logf("the daemon's log:\n%s", log)
		}
	})
	_, err = io.WriteString(input, "trap 'kill $(jobs -p); wait' EXIT\n")
	product.Must(t, err)
	return &terminal{t: t, input: input, output: bufio.NewScanner(output)}
}

// run returns the output of the last command. Every command must succeed.
func (term *terminal) run(commands ...string) string {
	term.t.Helper()
	const marker = "exit code "
	var output strings.Builder
	for _, command := range commands {
		_, err := fmt.Fprintf(term.input, "{ %s\n} </dev/null 2>&1; printf '\\n%s%%d\\n' $?\n", command, marker)
		product.Must(term.t, err)
		output.Reset()
		for term.output.Scan() && !strings.HasPrefix(term.output.Text(), marker) {
			output.WriteString(term.output.Text() + "\n")
		}
		if term.output.Text() != marker+"0" {
			term.t.Fatalf("%s: %s\n%s", command, term.output.Text(), &output)
		}
	}
	return output.String()
}

func (term *terminal) expect(text string, commands ...string) {
	term.t.Helper()
	if output := term.run(commands...); !strings.Contains(output, text) {
		term.t.Fatalf("%s does not print %s:\n%s", commands[len(commands)-1], text, output)
	}
}

func (term *terminal) expectNoUnit(commands ...string) {
	term.t.Helper()
	for _, command := range commands {
		output := term.run(command)
		term.t.Logf("%s:\n%s", command, output)
		if strings.Contains(output, "systemctl") || strings.Contains(output, "journalctl") {
			term.t.Errorf("%s names a systemd unit", command)
		}
	}
}
