package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text/terminal"
	"headgate/config"
)

func execute(t *testing.T, args ...string) (string, int) {
	var output strings.Builder
	code := cli.Execute(t.Context(), cli.NewRoot(commands()), args, &output, &output)
	return output.String(), code
}

func TestCommandLine(t *testing.T) {
	t.Chdir(t.TempDir())
	const kubeconfig = `{apiVersion: v1, kind: Config, current-context: blue,
contexts: [{name: blue, context: {cluster: blue}}, {name: green, context: {cluster: green}}],
clusters: [{name: blue, cluster: {server: "https://127.0.0.1:1"}}, {name: green, cluster: {server: "https://127.0.0.1:2"}}]}`
	if err := os.WriteFile("admin", []byte(kubeconfig), 0o600); err != nil {
		t.Fatal(err)
	}
	const noDaemon, green = " --config /dev/null --runtime-dir /nonexistent", " --kubeconfig admin --context green"
	for _, c := range []struct {
		args, want string // A trailing space in args is an empty word to complete.
		code       int
	}{
		{"certificates renwe", `did you mean renew\?`, 3},
		{"certificates revoek --reason superseded", `did you mean revoke\?`, 3},
		{"status --ouptut json", `did you mean --output\?`, 3},
		{"migrate ingres-nginx", `did you mean ingress-nginx\?`, 3},
		{"help vip mvoe", `did you mean move\?`, 3},
		{"help acme.emial", `did you mean acme.email\?`, 3},
		{"help proxy.mode", `\Aproxy.mode\n  meaning +\w.*\n  values .*\n  default +external\n`, 0},
		{"help gossip.peers", `\Agossip.members\n`, 0},
		{"help keys acme", `\A(acme\..*\n(  .*\n)+\n?){5,}\z`, 0},
		{"help vip", `Commands:\n  move .*\n  release .*\n  status .*\n\n`, 0},
		{"validate --help", `headgate check`, 0},
		{"get ingress" + noDaemon, `headgate routes`, 2},
		{"certs list" + noDaemon, `admin.sock`, 2},
		{"vip" + noDaemon, `vip.sock`, 2},
		{"bgp -o json" + noDaemon, `vip.sock`, 2},
		{"gossip" + noDaemon, `vip.sock`, 2},
		{"members list" + noDaemon, `vip.sock`, 2},
		{"token create ci --valid-for 90d" + noDaemon, `admin.sock`, 2},
		{"status --wait 1ms" + noDaemon, `admin.sock`, 2},
		{"status --wait=1ms" + noDaemon, `admin.sock`, 2},
		{"status --wait soon", `"soon" is not a time`, 3},
		{"drain --wait" + noDaemon, `vip.sock`, 2},
		{"drain --wait 0s" + noDaemon, `vip.sock`, 2},
		{"bootstrap --config /dev/null" + green, `127.0.0.1:2`, 1},
		{"webhook status --config /dev/null" + green, `127.0.0.1:2`, 1},
		{"migrate ingress --config /dev/null" + green, `127.0.0.1:2`, 1},
		{"migrate" + green, `127.0.0.1:2`, 2},
		{"migrate --context green", `add --kubeconfig`, 3},
		{"__complete status -o ", `\Atext\njson\n:4`, 0},
		{"__complete dashboard --role ", `\Aviewer\nadmin\n:4`, 0},
		{"__complete bootstrap --secrets ", `\Aall\ngranted\n:4`, 0},
		{"__complete bootstrap --kubeconfig admin --context ", `\Ablue\ngreen\n:4`, 0},
		{"__complete run --set acme.em", `\Aacme.email=\n:6`, 0},
		{"__complete run --set proxy.mode=m", `\Aproxy.mode=managed\n:4`, 0},
		{"__complete run --config ", `\A:0`, 0},
		{"__complete lint ", `\A:0`, 0},
		{"__complete backends" + noDaemon + " ", `\A:4`, 0},
	} {
		if got, code := execute(t, strings.Split(c.args, " ")...); code != c.code || !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("headgate %s: got exit code %d and %q, want %d and %s", c.args, code, got, c.code, c.want)
		}
	}
}

func TestFirstHelpScreenIsShortAndHelpAllIsComplete(t *testing.T) {
	first, _ := execute(t, "--help")
	if strings.Count(first, "\n") > 40 || regexp.MustCompile(`.{81}`).MatchString(first) {
		t.Errorf("the first screen exceeds 40 lines or 80 columns:\n%s", first)
	}
	all, _ := execute(t, "help", "all")
	for _, cmd := range commands() {
		if cmd.IsAvailableCommand() && !strings.Contains(all, "\n  "+cmd.Name()+" ") {
			t.Errorf("add %s to commandGroups", cmd.Name())
		}
	}
}

func TestEveryHelpScreenFits80Columns(t *testing.T) {
	topics := [][]string{{"all"}}
	for pending := commands(); len(pending) > 0; pending = append(pending[1:], pending[0].Commands()...) {
		topics = append(topics, strings.Fields(pending[0].CommandPath()))
	}
	for _, key := range config.Keys() {
		if section, _, _ := strings.Cut(key.Name, "."); !slices.Equal(topics[len(topics)-1], []string{"keys", section}) {
			topics = append(topics, []string{"keys", section})
		}
	}
	tooWide := regexp.MustCompile(`.{81,}`)
	unbreakable := regexp.MustCompile(`\S{77,}`) // such as a list of ciphers
	root := cli.NewRoot(commands())
	for _, topic := range topics {
		var help strings.Builder
		screen := terminal.Screen{Writer: &help, Width: 80}
		code := cli.Execute(t.Context(), root, append([]string{"help"}, topic...), screen, screen)
		if lines := tooWide.FindAllString(unbreakable.ReplaceAllString(help.String(), ""), -1); code != 0 || len(lines) > 0 {
			t.Errorf("help %v: got exit code %d, and these wide lines:\n%s", topic, code, strings.Join(lines, "\n"))
		}
	}
}
