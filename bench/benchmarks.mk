# The benchmark targets of the Makefile. docs/development/benchmarks.md explains how to use them.

##@ Benchmarks
.PHONY: bench-programs bench-report bench-cpu bench-failover-storm bench-tail-latency bench-scrape bench-memory bench-propagation
.PHONY: bench-gateway bench-policies bench-webhook bench-churn bench-rollout bench-restart bench-scale bench-vip bench-idle bench-reach
.PHONY: bench-clusters bench-control-plane bench-l4 bench-soak bench-overload bench-transfers bench-websockets bench-regex
.PHONY: bench-dashboard bench-commands bench-balancing bench-crawlers

# The programs that bench/report/plan.go runs. One go command builds them all, and links only those that have changed.
REPORT_PROGRAMS := report cpu vip propagation rollout scale idle clusters l4 restart overload websockets regex balancing crawlers

bench-programs: ## build everything that bench-report runs
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster testflannel bin/headgate-1.2
	$(GO_ENV) go build -ldflags '-s -w' -o build/bench-programs/ $(addprefix ./,$(wildcard $(addprefix bench/,$(REPORT_PROGRAMS))))
	@for program in build/bench-programs/*; do cp -f "$$program" "bin/bench-$${program##*/}"; done

bench-report: need-root bench-programs ## run the main benchmarks and write docs/performance.md (root, idle machine; FOR=13m: time limit; SKIP=NAME,NAME)
	@bin/bench-report -skip '$(SKIP)' -keep '$(KEEP)' -only '$(ONLY)' $(if $(FOR),-for $(FOR))

bench-cpu: ## measure CPU time and latency a request beside static nginx and HAProxy (root; QUICK=1: short; FEATURES=1: cost of annotations)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-cpu ./bench/cpu
	@bin/bench-cpu $(if $(FEATURES),-features)

bench-failover-storm: ## measure a storm of TLS clients on a standby host, beside HAProxy (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-cpu ./bench/cpu
	@bin/bench-cpu -scenario failover-storm

bench-tail-latency: ## measure p99.9 during scrapes and endpoint changes, beside HAProxy (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-cpu ./bench/cpu
	@bin/bench-cpu -scenario tail-latency

bench-scrape: ## measure the CPU time of a Prometheus scrape, beside release 1.2 (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build bin/headgate-1.2
	$(GO_ENV) go build -o bin/bench-cpu ./bench/cpu
	@bin/bench-cpu -scenario scrape

bin/headgate-1.2:
	@scripts/build-release.sh af3cb985bdbceec52ae21d11bfd7e5c370d0cf3e 1.2.0 $@

bench-memory: ## measure the memory for 200 routes, beside HAProxy and Traefik with keepalived (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-idle ./bench/idle
	@bin/bench-idle -memory

bench-propagation: ## measure how fast a change in a real API server is served (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-propagation ./bench/propagation
	@bin/bench-propagation

bench-gateway: ## measure changes among 5,000 HTTPRoutes, and a request beside one of an Ingress (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-cpu ./bench/cpu
	$(GO_ENV) go build -o bin/bench-propagation ./bench/propagation
	@bin/bench-cpu -gateway -pairs 2 >bin/bench-gateway-cpu.txt
	@bin/bench-propagation -cpu bin/bench-gateway-cpu.txt -gateway "$$(go -C test/programs/testconformance list -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)/config/crd/standard"

bench-policies: ## measure changes among 1,000 policies with 100,000 API keys (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-propagation ./bench/propagation
	@bin/bench-propagation -policies packaging/crd.yaml

bench-commands: ## measure how the CPU time of the commands and the API grows from 200 to 20,000 routes (root; QUICK=1: to 2,000)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-commands ./bench/commands
	@bin/bench-commands

bench-webhook: ## measure how long the admission webhook takes among 10,000 Ingresses (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-webhook ./bench/webhook
	@bin/bench-webhook

bench-churn: ## measure what clients notice while endpoints come and go (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-churn ./bench/churn
	@bin/bench-churn

bench-rollout: ## measure failed requests during rollouts of a Deployment (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-rollout ./bench/rollout
	@bin/bench-rollout

bench-restart: ## measure what clients notice of restarts and reloads (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-restart ./bench/restart
	@bin/bench-restart

bench-scale: ## measure memory and times up to 50,000 routes (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-scale ./bench/scale
	@bin/bench-scale

bench-vip: ## measure what clients notice of VIP failovers, beside keepalived (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-vip ./bench/vip
	@bin/bench-vip

bench-idle: ## measure CPU time and wake-ups of an idle host of a pair (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-idle ./bench/idle
	@bin/bench-idle

bench-reach: ## measure how fast a dead node or a blocked pod network is left (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster testflannel
	$(GO_ENV) go build -o bin/bench-reach ./bench/reach
	@bin/bench-reach

bench-clusters: ## replace a cluster under load, and measure the failover when a whole cluster dies (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster testflannel
	$(GO_ENV) go build -o bin/bench-clusters ./bench/clusters
	@bin/bench-clusters

bench-control-plane: ## measure failures behind the control plane's VIP, beside keepalived with HAProxy (root, micromamba; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-control-plane ./bench/controlplane
	@bin/bench-control-plane

bench-l4: ## measure TCP services beside nginx stream, HAProxy and Go splice (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-l4 ./bench/l4
	@bin/bench-l4

bench-soak: ## count failed requests and measure the growth of memory in 30 minutes of load and changes (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build testcluster
	$(GO_ENV) go build -o bin/bench-soak ./bench/soak
	@bin/bench-soak

bench-overload: ## measure what other Services notice of a hung one and of slow clients, beside HAProxy (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-overload ./bench/overload
	@bin/bench-overload

bench-balancing: ## measure the latency with uneven pods, beside HAProxy and Traefik (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-balancing ./bench/balancing
	@bin/bench-balancing

bench-crawlers: ## measure what people get while crawlers fill the pods, beside HAProxy (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-crawlers ./bench/crawlers
	@bin/bench-crawlers

bench-transfers: ## measure a distant client's transfers, and the memory of stalled ones, beside HAProxy (root; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-transfers ./bench/transfers
	@bin/bench-transfers

bench-websockets: ## measure the memory for 100,000 idle WebSockets (root, 12 GiB free; QUICK=1: short)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-websockets ./bench/websockets
	@bin/bench-websockets

bench-regex: ## measure how long bad regular expressions hold a worker (root; QUICK=1: short; NGINX=path: another nginx)
	@scripts/install-deps.sh bench
	@$(MAKE) build
	$(GO_ENV) go build -o bin/bench-regex ./bench/regex
	@bin/bench-regex

# Playwright does not stop the daemon after a signal. So it runs in a PID namespace, which the kernel ends with the recipe's shell.
# The final exit keeps that shell from replacing itself with unshare, which ignores SIGTERM.
bench-dashboard: deps ## measure the first paint at 50,000 routes, and the cost of an open dashboard (root; QUICK=1: short)
	@$(MAKE) build
	@cd web && HEADGATE_TEST_BINARY="$(CURDIR)/bin/headgate" setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child \
		bash -c 'ip link set lo up && node_modules/.bin/playwright test --project=bench; exit'; exit
