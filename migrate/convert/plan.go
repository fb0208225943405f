package convert

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/shell"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

const pinnedRecordsNote = " DNS records do not move automatically if they come from a target annotation of external-dns, " +
	"or from a hostname annotation on the old gateway's Service. Point them at headgate before you delete that Service."

func (m *migration) addStep(text string, commands ...string) {
	m.report.Plan = append(m.report.Plan, report.Step{Text: text, Lines: commands})
}

func (m *migration) writePlan() {
	if m.PoolReason != "" {
		m.addGeneralFinding(report.Alike, "headgate.yaml",
			"add the address pool %s, as shown in the comment at the end of the file; it is needed because %s", framework.Pool, m.PoolReason)
	}
	_, roleFlags := m.neededRoles()
	m.addStep(m.gatewayCRDsInstruction()+
		"Install the EdgePolicy CRD and headgate's roles, and create a kubeconfig for the edge hosts (docs/start/quick-start.md).",
		"headgate bootstrap --minimal "+roleFlags+" --out KUBECONFIG")
	m.addStep("On each edge host, add your addresses to headgate.yaml, install it with the kubeconfig, and start headgate.",
		"install -m 640 -g headgate KUBECONFIG /etc/headgate/kubeconfig", "install -m 644 headgate.yaml /etc/headgate/headgate.yaml",
		"headgate doctor", "systemctl enable --now headgate && systemctl restart headgate-vip")
	m.report.Plan = append(m.report.Plan, m.Steps...)
	m.planSecrets()
	m.planServices()
	m.addStep(report.TrustEdgeHosts)
	// Do a dry run first, because kubectl goes on after an object is rejected. If it rejected the protected route for /admin but applied
	// the public route for /, then /admin would be public.
	dryRun := report.Kubectl("", "apply", "--dry-run=server", "-f", "objects.yaml")
	applyCommand := dryRun + " && " + report.Kubectl("", "apply", "-f", "objects.yaml")
	if m.hasAdoption() {
		m.planInPlace(applyCommand)
	} else {
		m.planWithConvertedRoutes(applyCommand)
	}
}

func (m *migration) gatewayCRDsInstruction() string {
	if !m.usesGatewayAPI() {
		return ""
	}
	instruction := "Install the CRDs of Gateway API, if the cluster lacks them"
	if fields := m.fieldsInRoutes("externalAuth", "sessionPersistence"); fields != nil {
		instruction = "Install the experimental CRDs of Gateway API 1.7, because the standard ones lack " + strings.Join(fields, " and ")
	} else if m.fieldsInRoutes("retry") != nil {
		instruction = "Install the CRDs of Gateway API 1.7, because older standard CRDs lack the field retry"
	}
	return instruction + " (docs/start/first-gateway.md). "
}

func (m *migration) planWithConvertedRoutes(applyCommand string) {
	// The user runs `headgate migrate` twice: first to try headgate beside the old gateway, and then with --take-over to move the clients.
	if m.TakeOver {
		text := "Move the clients. external-dns now reads the new routes, if it has a source for their kind, such as gateway-httproute. " +
			"Delete the old routes so that their records move, or change the records yourself." + pinnedRecordsNote
		if m.HasAddresses { // an original Gateway asks for a specific IP address
			text += " The new Gateways request the addresses of the old ones. " +
				"Add those addresses to a pool of headgate after the old gateway has released them."
		}
		m.planDetaching()
		m.addStep(text, applyCommand, "headgate status --wait")
	} else {
		m.addStep("Apply the new objects beside the old ones. No client is affected, because the new objects use no address of the old "+
			"gateway, and external-dns ignores them.",
			applyCommand, "headgate status --wait")
		m.addStep("Compare the responses of both gateways.", "headgate compare objects.yaml --old OLD-ADDRESS --new NEW-ADDRESS")
		m.addStep("Move the clients: run this command again with --take-over --force, and follow its plan.")
		m.planDetaching()
	}
	m.addStep("When the old gateway gets no more requests, delete its routes and policies, and then the gateway.")
	m.report.Rollback = []report.Step{
		{Text: "Apply the old routes again if you have deleted them, and give the old gateway its addresses and DNS records back."},
		{
			Text:  "When headgate gets no more requests, delete the new objects.",
			Lines: []string{report.Kubectl("", "delete", "-f", "objects.yaml")},
		},
	}
}

func (m *migration) fieldsInRoutes(fields ...string) (used []string) {
	for _, field := range fields {
		isRouteWithField := func(o *framework.Manifest) bool {
			// Search the route's JSON for the key, such as "retry":, to find the field at any depth.
			return slices.Contains(framework.RouteKinds(), o.Kind) && strings.Contains(report.CompactJSON(o.Body), `"`+field+`":`)
		}
		if slices.ContainsFunc(m.Manifests, isRouteWithField) {
			used = append(used, field)
		}
	}
	return used
}

func (m *migration) planSecrets() {
	var commands []string
	needsSecretsFile := false
	for _, s := range m.Secrets {
		isInSecretsFile := m.WithSecrets && s.Manifest(m.in) != nil
		if isInSecretsFile {
			needsSecretsFile = true
		} else if command := copyCommand(s); command != "" {
			commands = append(commands, command)
		} else {
			m.addGeneralFinding(report.Different, "Secret "+s.String(),
				"this Secret is built from secret values, which are left out of the output; pass --with-secrets, and apply secrets.yaml")
		}
	}
	if needsSecretsFile {
		commands = slices.Insert(commands, 0, report.Kubectl("", "apply", "-f", "secrets.yaml"))
	}
	if len(commands) > 0 {
		m.addStep("Create copies of some Secrets in the format that headgate needs. "+
			"Run these commands in bash, and repeat them whenever the original Secrets change.", slices.Compact(commands)...)
	}
}

// copyCommand returns a bash command that builds a Secret from existing Secrets, without showing any value. It returns "" if a
// confidential value cannot be read from an existing Secret. Each key is filled through a process substitution, roughly like this:
//
//	kubectl create secret generic new --from-file=auth=<(kubectl get secret old -o 'jsonpath={.data.users}' | base64 -d)
func copyCommand(s framework.Secret) string {
	command := report.Kubectl(s.Namespace, "create", "secret", "generic", s.Name)
	for _, key := range slices.Sorted(maps.Keys(s.Keys)) {
		var lineCommands []string
		for _, line := range s.Keys[key] {
			switch {
			case line.Hidden != "":
				return ""
			case line.Secret != "":
				field := "jsonpath={.data." + strings.ReplaceAll(line.Key, ".", `\.`) + "}"
				getValue := report.Kubectl(cmp.Or(line.Namespace, s.Namespace), "get", "secret", line.Secret, "-o", field)
				lineCommands = append(lineCommands, getValue+" | base64 -d")
			default:
				lineCommands = append(lineCommands, "printf %s "+shell.Quote(line.Text))
			}
		}
		command += " " + shell.Quote("--from-file="+key+"=") + "<(" + strings.Join(lineCommands, "; echo; ") + ")"
	}
	// Server-side apply is repeatable, and does not copy the values into the last-applied-configuration annotation.
	return command + " --dry-run=client -o yaml | kubectl apply --server-side -f -"
}

func (m *migration) servicesToChange() []snapshot.Key {
	return slices.SortedFunc(maps.Keys(m.Services), snapshot.Key.Compare)
}

func (m *migration) planServices() {
	var commands []string
	for _, key := range m.servicesToChange() {
		change := m.Services[key]
		args := []string{"annotate", "--overwrite", "service", key.Name}
		for _, name := range slices.Sorted(maps.Keys(change.Annotations)) {
			args = append(args, name+"="+change.Annotations[name])
		}
		if len(change.Annotations) > 0 {
			commands = append(commands, report.Kubectl(key.Namespace, args...))
		}
		for _, port := range slices.Sorted(maps.Keys(change.AppProtocols)) {
			patch := fmt.Sprintf(`{"spec":{"ports":[{"port":%d,"appProtocol":%q}]}}`, port, change.AppProtocols[port])
			commands = append(commands, report.Kubectl(key.Namespace, "patch", "service", key.Name, "-p", patch))
		}
	}
	if len(commands) > 0 {
		m.addStep("headgate reads the settings for balancing, health checks and protocols from the Services. "+
			"Set them with these commands, or add them to the manifests of the Services.",
			commands...)
	}
}

// A generated Service is changed in place, and needs no command in the plan. A Service of the input is copied, and the routes are validated
// against the copy.
func (m *migration) patchServices() (patchedCopies []framework.Map) {
	for _, key := range m.servicesToChange() {
		change := m.Services[key]
		isThisService := func(namespace, name string) bool { return namespace == key.Namespace && name == key.Name }
		generatedIndex := slices.IndexFunc(m.Manifests, func(o *framework.Manifest) bool {
			return o.Kind == "Service" && isThisService(o.Namespace, o.Name)
		})
		if generatedIndex >= 0 {
			maps.Copy(m.Manifests[generatedIndex].Annotations, change.Annotations)
			setProtocols(m.Manifests[generatedIndex].Body, change)
			delete(m.Services, key)
			continue
		}
		for _, o := range m.in.Objects("Service") {
			if isThisService(o.Namespace, o.Name) {
				patchedCopies = append(patchedCopies, ApplyServiceChange(o.Copy(), change))
			}
		}
	}
	return patchedCopies
}

// ApplyServiceChange adds the planned annotations and protocols to a Service manifest.
func ApplyServiceChange(service framework.Map, change *framework.ServiceChange) framework.Map {
	meta, _ := service["metadata"].(framework.Map) // Every object has metadata, because it has a name.
	annotations, _ := meta["annotations"].(framework.Map)
	if annotations == nil {
		annotations = framework.Map{}
	}
	for name, value := range change.Annotations {
		annotations[name] = value
	}
	meta["annotations"] = annotations
	setProtocols(service, change)
	return service
}

func setProtocols(service framework.Map, change *framework.ServiceChange) {
	spec, _ := service["spec"].(framework.Map)
	ports, _ := spec["ports"].([]any)
	for _, entry := range ports {
		port, _ := entry.(framework.Map)
		number, _ := port["port"].(float64)
		if protocol := change.AppProtocols[int(number)]; protocol != "" {
			port["appProtocol"] = protocol
		}
	}
}
