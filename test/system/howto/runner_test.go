package howto

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// host is the isolated edge host on which the test executes the guides, as a reader would.
type host struct {
	t        *testing.T
	scratch  string // a temporary folder, which scripts know as $SCRATCH
	home     string // the reader's working directory
	testdata string // the absolute path of the folder testdata, which scripts know as $TESTDATA
	env      []string
	// outside is the network namespace for all other machines, such as the router, nodes, identity providers and old gateways.
	outside *netns.Namespace
	cluster *apiserver.Cluster
	// configured is true if the guide's prerequisites include a running headgate.
	configured bool
	// skippedSection is the anchor of a section that needs something which this lab lacks, such as a feature of nginx.
	skippedSection string
	// followUp, if a fixture has set it, runs after the guide's last step.
	followUp func()
}

func followPages(t *testing.T, names []string) {
	h := newHost(t)
	h.setUpPrerequisites(readGuide(t, names[0]).Prerequisites)
	// Save the configuration and the shell variables, which h.run keeps in $SCRATCH/variables. Before each further guide, the loop restores
	// the variables, and reset.sh restores the configuration.
	h.mustRun(`cp -a /etc/headgate "$SCRATCH/initial-config"; cp "$SCRATCH/variables" "$SCRATCH/initial-variables"`)
	for i, name := range names {
		if i > 0 {
			h.writeFile(h.scratch+"/variables", product.Read(t, h.scratch+"/initial-variables"))
			h.mustRun(`source "$TESTDATA/reset.sh"`)
		}
		t.Run(name, func(t *testing.T) {
			pageHost := *h // a copy, so that a fixture's changes apply to only one guide
			pageHost.t = t
			pageHost.followPage(name)
		})
	}
}

func (h *host) followPage(name string) {
	defer func() {
		if h.t.Failed() {
			output, _ := h.run(`headgate status; tail -n 15 "$SCRATCH"/*.log`)
			h.t.Logf("the state of the host:\n%s", output)
		}
	}()
	if fixture := fixtures[name]; fixture != nil {
		fixture(h)
	}
	h.runScriptIfPresent("before/" + name + ".sh")
	if h.configured {
		h.mustRun("systemctl enable --now headgate")
	}
	for _, step := range readGuide(h.t, name).Steps {
		isSkipped := h.skippedSection != "" && step.Section == h.skippedSection
		if !isSkipped {
			h.runStep(step)
		}
	}
	h.runScriptIfPresent("after/" + name + ".sh")
	if h.followUp != nil && !h.t.Failed() {
		h.followUp()
	}
	if complaints := product.SeriousErrors("/run/headgate"); complaints != "" {
		h.t.Errorf("the proxy logged errors:\n%s", complaints)
	}
}

// newHost sets up an edge host without a cluster or a running headgate. The test process must already be isolated in its own Linux
// namespaces, with a temporary folder in the environment variable scratchVariable.
func newHost(t *testing.T) *host {
	testdata, err := filepath.Abs("testdata")
	product.Must(t, err)
	scratch := os.Getenv(scratchVariable)
	h := &host{t: t, scratch: scratch, home: scratch + "/home", testdata: testdata, outside: netns.New(t)}
	h.env = append(product.ProxyVariables(), "HOME="+h.home, "SCRATCH="+scratch, "TESTDATA="+testdata,
		"PATH="+scratch+"/bin:"+testdata+"/bin:"+os.Getenv("PATH"))
	product.Must(t, os.Symlink(product.Binary(), scratch+"/bin/headgate"))
	_, err = h.outside.Shell("ip netns attach outside $$") // names the namespace, so that scripts can use `ip -n outside`
	product.Must(t, err)
	h.mustRun(`source "$TESTDATA/host.sh"`)
	h.startServer(":8080", whoami(""))
	return h
}

const firstCluster, firstGateway = "start/quick-start.md", "start/first-gateway.md"

// prerequisiteGuides has the other links that ask for a set-up, rather than for reading. An empty section means the whole guide.
var prerequisiteGuides = map[string]struct{ name, section string }{
	"applications/common-tasks.md#deploy-the-example-application": {"example-app", ""},
	"applications/policies.md#install-the-crd":                    {"policies", "install-the-crd"},
	"applications/certificates.md#turn-on-acme":                   {"certificates", "turn-on-acme"},
	"operations/without-a-cluster.md#serve-a-folder-of-manifests": {"manifest-files", "serve-a-folder-of-manifests"},
}

// setUpPrerequisites sets up nothing else, so the test fails for a guide that omits a needed link.
func (h *host) setUpPrerequisites(links []string) {
	for _, link := range links {
		switch other := prerequisiteGuides[link]; {
		case link == firstCluster && !h.configured:
			h.startCluster()
			h.mustRun(`source "$TESTDATA/first-cluster.sh"`)
			h.configured = true
		case link == firstGateway:
			h.cluster.InstallGatewayAPI(h.t, apiserver.Standard)
			h.mustRun(`source "$TESTDATA/first-gateway.sh"`)
		case other.name != "":
			h.runPrerequisiteGuide(readGuide(h.t, other.name), other.section)
		}
	}
}

// runPrerequisiteGuide runs another guide, or one section of it. It skips steps with expected output, because headgate is not running yet.
func (h *host) runPrerequisiteGuide(guide Guide, section string) {
	if section == "" {
		h.setUpPrerequisites(guide.Prerequisites)
	}
	for _, step := range guide.Steps {
		isLinkedStep := section == "" || step.Section == section
		if isLinkedStep && step.Output == "" {
			h.runStep(step)
		}
	}
}

// startCluster starts an empty cluster, and saves the administrator's kubeconfig.
// Pods with the image traefik/whoami run this test binary instead.
func (h *host) startCluster() {
	self, err := os.Executable()
	product.Must(h.t, err)
	product.Must(h.t, os.Symlink(self, h.scratch+"/whoami"))
	h.cluster = apiserver.Start(h.t, apiserver.WithImage("traefik/whoami:*", h.scratch+"/whoami"))
	h.writeFile(".kube/config", product.Read(h.t, h.cluster.KubeconfigPath))
}

func (h *host) runStep(step Step) {
	switch {
	case step.Merge:
		var existing, added map[string]any
		product.Must(h.t, yaml.Unmarshal([]byte(product.Read(h.t, step.File)), &existing))
		product.Must(h.t, yaml.UnmarshalStrict([]byte(step.Text), &added))
		text, err := yaml.Marshal(mergeYAML(existing, added))
		product.Must(h.t, err)
		h.writeFile(step.File, string(text))
	case step.File != "":
		h.writeFile(step.File, step.Text)
	case step.Output == "":
		h.mustRun(step.Text)
	default:
		h.expectOutput(step)
	}
}

// mergeYAML adds YAML keys as a reader would: sections are combined, and other values are replaced.
func mergeYAML(existing, added any) any {
	existingSection, _ := existing.(map[string]any)
	addedSection, _ := added.(map[string]any)
	if existingSection == nil || addedSection == nil {
		return added
	}
	for key, value := range addedSection {
		existingSection[key] = mergeYAML(existingSection[key], value)
	}
	return existingSection
}

// expectOutput repeats the commands until they print what the page shows, because kubectl returns before a change takes effect.
// Their exit code is ignored, since some pages demonstrate an error.
func (h *host) expectOutput(step Step) {
	var outputs []string
	timeout := *outputTimeout
	if h.t.Failed() {
		timeout /= 4 // later steps often depend on the one that failed
	}
	err := product.Poll(timeout, func() error {
		output, _ := h.run(step.Text)
		outputs = append(outputs, output)
		if !step.Matches(output) {
			return fmt.Errorf("the page shows:\n%sthe first attempt printed:\n%sthe last attempt printed:\n%s", step.Output, outputs[0], output)
		}
		h.t.Logf("line %d, attempt %d:\n%s", step.Line, len(outputs), output)
		return nil
	})
	if err != nil {
		h.t.Errorf("line %d:\n%s%v", step.Line, step.Text, err)
	}
}

func (h *host) writeFile(name, text string) {
	if !filepath.IsAbs(name) {
		name = filepath.Join(h.home, name)
	}
	product.Must(h.t, os.WriteFile(name, []byte(text), 0o644))
}

func (h *host) runScriptIfPresent(name string) {
	if _, err := os.Stat(filepath.Join(h.testdata, name)); err == nil {
		h.mustRun(`source "$TESTDATA/functions.sh"; source "$TESTDATA/` + name + `"`)
	}
}

func (h *host) mustRun(commands string) {
	if output, err := h.run("set -e -o pipefail\n" + commands); err != nil {
		h.t.Fatalf("%s\nfailed with %v:\n%s", commands, err, output)
	}
}

// run returns the combined stdout and stderr of shell commands. Variables carry over to the next call, as in one terminal session.
func (h *host) run(commands string) (string, error) {
	const keepVariables = `source "$SCRATCH/variables"; trap 'export -p >"$SCRATCH/variables"' EXIT; set -a` + "\n"
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.t.Context()), product.WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", keepVariables+commands)
	cmd.Dir = h.home
	cmd.Env = h.env
	cmd.WaitDelay = product.WaitTimeout / 10 // limits the wait for background processes that keep the output open
	output, err := cmd.CombinedOutput()
	return string(output), err
}
