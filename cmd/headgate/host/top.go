package host

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/overview"
	"headgate/ops/services"
	"headgate/sync/telemetry/clients"
)

type top struct {
	runtimeDir        string
	host              string // --host; "" shows the whole group
	view              text.TopView
	interval          time.Duration
	maxRoutes         int
	servicesFetchedAt time.Time
	showsClients      bool
	clients           clients.Query
}

// servicesInterval is long, because counting the services' connections scans the whole conntrack table.
const servicesInterval = 10 * time.Second

func newTop() *cobra.Command {
	var t top
	var once bool
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show traffic, clients, hosts, VIPs and what needs attention, live",
		Long: `top is the dashboard's overview in a terminal. It shows what needs attention, the traffic of the group now and over the last
hour, its hosts with their shares, the owners of the VIPs, and the busiest routes. "Now" is the last 30 to 40 seconds.
In JSON, traffic is that of this host, and groupTraffic that of the group, or of --host.
The TCP and UDP services with the most open connections through this host are updated every 10 seconds;
for JSON, use headgate services.

--clients shows who causes the load: the addresses, networks, user agents and paths that have at least 2 % of the requests, or of
the time at the pods. The figures are estimated from samples. --route, --minutes and --by imply --clients.

Keys: e switches between the busiest routes and those with the most errors, c between the overview and the clients, t between
requests and time, and m between 1 and 10 minutes. q quits. It keeps running while the daemon restarts.
With --once or -o json, or without a terminal, it prints once.

Exit codes:
  0  success
  1  the daemon refused; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate top
  headgate top --once --errors
  headgate top --host edge2
  headgate top --clients
  headgate top --clients --route shop.example.com --minutes 10 --by time
  headgate top -o json | jq .traffic.now`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if t.interval < 100*time.Millisecond {
				return cli.UsageError(fmt.Errorf("--interval %s is too short: write 100ms or more", t.interval))
			}
			if t.maxRoutes < 1 || t.maxRoutes > 200 {
				return cli.UsageError(fmt.Errorf("--routes %d is out of range: write 1 to 200", t.maxRoutes))
			}
			if err := t.clients.Validate(); err != nil {
				return cli.UsageError(fmt.Errorf("--%w", err))
			}
			t.showsClients = t.showsClients || slices.ContainsFunc([]string{"route", "minutes", "by"}, cmd.Flags().Changed)
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			t.runtimeDir = c.RuntimeDir
			printPage, err := t.fetchPage(cmd.Context())
			if err != nil {
				return daemonCallError(err)
			}
			screen, isFile := cmd.OutOrStdout().(*os.File)
			canRedraw := isFile && term.IsTerminal(int(screen.Fd())) && os.Getenv("TERM") != "dumb"
			if once || output != cli.TextOutput || !canRedraw {
				return printPage(cmd.OutOrStdout(), output)
			}
			return t.runLive(cmd.Context(), screen)
		},
	}
	cmd.Flags().BoolVar(&once, "once", false, "print once and exit")
	cmd.Flags().BoolVar(&t.view.Failing, "errors", false, "list the routes with the most errors instead of the busiest")
	cmd.Flags().DurationVar(&t.interval, "interval", 2*time.Second, "`time` between two updates")
	cmd.Flags().IntVar(&t.maxRoutes, "routes", 50, "maximum `number` of routes in a list, up to 200")
	cmd.Flags().StringVar(&t.host, "host", "", "show only the traffic of the edge host with this `name`")
	cmd.Flags().BoolVar(&t.showsClients, "clients", false, "show the busiest clients instead of the overview")
	cmd.Flags().StringVar(&t.clients.Route, "route", "",
		"show only the clients of this `name`: a hostname, or NAMESPACE/NAME of an Ingress, a route or a Service")
	cmd.Flags().IntVar(&t.clients.Minutes, "minutes", 1, "show the clients of this `number` of minutes: 1 or 10")
	cmd.Flags().StringVar((*string)(&t.clients.By), "by", string(clients.ByRequests),
		"rank the clients by this `measure`: requests, or time at the pods (time)")
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}

func (t *top) fetchPage(ctx context.Context) (printPage func(io.Writer, cli.OutputFormat) error, err error) {
	if t.showsClients {
		report, err := t.fetchClients(ctx)
		return func(w io.Writer, output cli.OutputFormat) error {
			return cli.PrintResult(w, output, report, t.view.Clients)
		}, err
	}
	current, err := t.fetchOverview(ctx)
	return func(w io.Writer, output cli.OutputFormat) error {
		return cli.PrintResult(w, output, current, t.view.Top)
	}, err
}

func (t *top) fetchClients(ctx context.Context) (report clients.Report, err error) {
	query := url.Values{
		"route": {t.clients.Route}, "minutes": {strconv.Itoa(t.clients.Minutes)}, "by": {string(t.clients.By)}, "host": {t.host},
	}
	err = admin.Call(ctx, t.runtimeDir, admin.Request{Method: http.MethodGet, Path: "/clients?" + query.Encode()}, &report)
	return report, err
}

func (t *top) fetchOverview(ctx context.Context) (current overview.Overview, err error) {
	path := fmt.Sprint("/overview?routes=", t.maxRoutes)
	if t.host != "" {
		path += "&host=" + url.QueryEscape(t.host)
	}
	err = admin.Call(ctx, t.runtimeDir, admin.Request{Method: http.MethodGet, Path: path}, &current)
	if err == nil && time.Since(t.servicesFetchedAt) > servicesInterval {
		var list services.List
		// Ignore errors: the request fails until the daemon has read its objects, and there are no services until then.
		_ = admin.Call(ctx, t.runtimeDir, admin.Request{Method: http.MethodGet, Path: "/services"}, &list)
		t.view.Services = list.Services
		t.servicesFetchedAt = time.Now()
	}
	return current, err
}

func (t *top) runLive(ctx context.Context, screen *os.File) error {
	const enterFullScreen, leaveFullScreen = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"
	ctx, quit := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer quit()
	keys := make(chan byte, 1)
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, syscall.SIGWINCH)
	defer signal.Stop(resized)
	// This fails if standard input is no terminal, and top then runs without keys.
	if previousMode, err := term.MakeRaw(syscall.Stdin); err == nil {
		defer func() { _ = term.Restore(syscall.Stdin, previousMode) }() // the terminal may be gone
		go readTopKeys(os.Stdin, keys, quit)
	}
	fmt.Fprint(screen, enterFullScreen)
	defer fmt.Fprint(screen, leaveFullScreen)
	ticker := time.NewTicker(t.interval)
	defer ticker.Stop()
	for {
		if err := t.draw(ctx, screen); err != nil {
			return cli.Failed(fmt.Errorf("print: %w", err))
		}
		select {
		case <-ctx.Done():
			return nil
		case key := <-keys:
			t.switchView(key)
		case <-resized:
		case <-ticker.C:
		}
	}
}

func (t *top) switchView(key byte) {
	switch {
	case key == 'c':
		t.showsClients = !t.showsClients
	case key == 'e' && !t.showsClients:
		t.view.Failing = !t.view.Failing
	case key == 't' && t.showsClients:
		t.clients.By = otherOf(t.clients.By, clients.ByRequests, clients.ByTime)
	case key == 'm' && t.showsClients:
		t.clients.Minutes = otherOf(t.clients.Minutes, 1, 10)
	}
}

func otherOf[T comparable](current, a, b T) T {
	if current == a {
		return b
	}
	return a
}

// readTopKeys drops keys while the channel is full, so that q is still read while the daemon hangs.
func readTopKeys(in io.Reader, keys chan<- byte, quit func()) {
	const ctrlC, ctrlD = 3, 4
	defer quit()
	key := make([]byte, 1)
	for {
		if _, err := io.ReadFull(in, key); err != nil {
			return
		}
		if key[0] == 'q' || key[0] == ctrlC || key[0] == ctrlD {
			return
		}
		select {
		case keys <- key[0]:
		default:
		}
	}
}

// draw overwrites the previous page instead of clearing the screen, to avoid flicker. It leaves the last column empty, because "erase
// to the end of the line" would delete a character in that column.
func (t *top) draw(ctx context.Context, screen *os.File) error {
	const cursorToTopLeft, eraseLine, eraseBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	width, height, err := term.GetSize(int(screen.Fd()))
	if err != nil || width < 2 || height < 2 {
		width = 80
		height = 24
	}
	t.view.Width = width - 1
	t.view.Height = height - 1 // The last row explains the keys.
	var page strings.Builder
	if printPage, err := t.fetchPage(ctx); err != nil {
		page.WriteString(t.view.Fit("Waiting for the daemon:\n" + admin.OneLine(err.Error())))
	} else if err := printPage(&page, cli.TextOutput); err != nil {
		return err
	}
	keyHelp := "q: quit  e: busiest or failing routes  c: clients"
	if t.showsClients {
		keyHelp = "q: quit  t: requests or time  m: 1 or 10 minutes  c: overview"
	}
	keyHelp = strings.TrimSpace(t.view.Fit(keyHelp))
	body := strings.ReplaceAll(page.String(), "\n", eraseLine+"\r\n") // raw mode needs \r\n
	cursorToLastRow := fmt.Sprintf("\x1b[%dH", height)
	_, err = fmt.Fprint(screen, cursorToTopLeft+body+eraseBelow+cursorToLastRow+keyHelp)
	return err
}
