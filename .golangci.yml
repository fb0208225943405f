version: "2"

run:
  relative-path-mode: gomod

linters:
  default: none
  enable:
    - containedctx
    - contextcheck
    - depguard
    - errorlint
    - exhaustive
    - forbidigo
    - gochecknoglobals
    - gochecknoinits
    - godot
    - govet
    - importas
    - ineffassign
    - misspell
    - nilerr
    - noctx
    - nolintlint
    - revive
    - sloglint
    - staticcheck
    - unused
    - usetesting

  settings:
    # The directions between the rooms, as an editor shows them while one types. Which
    # library each single room may use is the table in test/check/arch.
    depguard:
      rules:
        gateway:
          files: ["**/gateway/**/*.go", "!$test"]
          deny:
            - {pkg: headgate/sync, desc: "gateway/ thinks; moving things is sync/'s"}
            - {pkg: headgate/vip, desc: "gateway/ knows nothing of the VIP"}
            - {pkg: headgate/cmd, desc: "cmd/ imports everybody; nobody imports cmd/"}
            - {pkg: k8s.io/client-go, desc: "gateway/ sees snapshots, never a client"}
            - {pkg: log, desc: "gateway/ returns Problems; it logs nothing"}
            - {pkg: net/http, desc: "gateway/ is pure"}
            - {pkg: os, desc: "gateway/ is pure"}
        gateway-tests:
          files: ["**/gateway/**/*_test.go"]
          deny:
            - {pkg: headgate/sync, desc: "a test that needs more than one room lives in test/"}
            - {pkg: headgate/vip, desc: "a test that needs more than one room lives in test/"}
        everywhere:
          files: [$all]
          deny:
            - {pkg: io/ioutil, desc: "use io and os"}
            - {pkg: github.com/pkg/errors, desc: "use errors and fmt.Errorf with %w"}
            - {pkg: math/rand$, desc: "use math/rand/v2"}
            - {pkg: gopkg.in/yaml, desc: "use sigs.k8s.io/yaml"}

    errorlint:
      errorf-multi: true

    exhaustive:
      default-signifies-exhaustive: true

    forbidigo:
      analyze-types: true
      forbid:
        - {pattern: '^time\.(Sleep|Tick)$', msg: "use a timer with ctx.Done()"}
        - {pattern: '^context\.(Background|TODO)$', msg: "take ctx as the first parameter; only main makes one"}
        - {pattern: '^(fmt\.Print.*|print|println)$', msg: "write to an io.Writer that was handed in"}
        - {pattern: '^os\.Exit$', msg: "return an error; only main exits"}
        - {pattern: '^log\.', pkg: '^log$', msg: "use the injected *slog.Logger"}
        - {pattern: '^http\.(Get|Head|Post|PostForm|DefaultClient)$', msg: "use a client with a deadline"}

    importas:
      no-unaliased: true
      alias:
        - {pkg: 'k8s\.io/api/(\w+)/(v\d\w*)', alias: '$1$2'}
        - {pkg: k8s.io/apimachinery/pkg/apis/meta/v1, alias: metav1}
        - {pkg: k8s.io/apimachinery/pkg/api/errors, alias: apierrors}

    nolintlint:
      allow-unused: false
      require-explanation: true
      require-specific: true

    revive:
      rules:
        - name: argument-limit
          arguments: [6]
        - name: flag-parameter
        - name: package-comments
        - name: exported
          arguments: [disableChecksOnMethods]
        - name: context-as-argument
        - name: error-strings
        - name: receiver-naming
        - name: unreachable-code
        - name: redefines-builtin-id

    sloglint:
      no-global: all
      static-msg: true
      no-mixed-args: true
      key-naming-case: camel

    usetesting:
      context-background: true
      context-todo: true

  exclusions:
    generated: strict
    rules:
      - path: _test\.go$
        linters: [contextcheck, exhaustive, gochecknoglobals, noctx]
      # `argument-limit` and `flag-parameter` are about interfaces others live with.
      - path: _test\.go$
        linters: [revive]
        text: '^(argument-limit|flag-parameter|exported)'
      # Tests poll a deadline where the real world gives no signal; test/check/arch wants the reason beside it.
      - path: (_test\.go$|^test/)
        linters: [forbidigo]
        text: 'time\.Sleep|context\.Background|fmt\.Print|os\.Exit'
      # The one place where a program begins and ends.
      - path: ^cmd/[^/]+/main\.go$
        linters: [forbidigo]

formatters:
  enable: [gofmt, gci]
  settings:
    gci:
      sections: [standard, default, "prefix(headgate)"]

issues:
  uniq-by-line: false
  max-issues-per-linter: 0
  max-same-issues: 0

output:
  formats:
    text:
      path: stdout
      print-issued-lines: false
