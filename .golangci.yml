# golangci-lint v2. Run: go run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0 run ./...
# The budgets are those of CONTRIBUTING.md; internal/harness/layout tests the import direction too.
version: "2"

run:
  build-tags: [long, testtimeouts]

linters:
  default: none
  enable:
    - containedctx
    - depguard
    - errcheck
    - errname
    - errorlint
    - exhaustive
    - forbidigo
    - gochecknoglobals
    - gochecknoinits
    - gochecksumtype
    - godoclint
    - govet # with all analysers of go vet, which the CI does not run besides
    - ineffassign
    - interfacebloat
    - nilerr
    - nolintlint
    - promlinter
    - revive
    - sloglint
    - spancheck
    - staticcheck
    - thelper
    - unused
    - usetesting

  settings:
    depguard:
      rules:
        events:
          files: ["**/events/*.go", "!$test"]
          deny:
            - pkg: tidemark
              desc: events imports nothing of ours
            - pkg: github.com/nats-io
              desc: events is the language; how it travels is the business of internal/stream/bus
        internal:
          files: ["**/internal/**", "!**/cmd/**", "!**/services/**"]
          deny:
            - pkg: tidemark/services
              desc: imports point down
            - pkg: tidemark/cmd
              desc: imports point down
        services: # internal/harness/layout tests that they do not import each other
          files: ["**/services/**"]
          deny:
            - pkg: tidemark/cmd
              desc: imports point down
        jetstream:
          files: ["$all", "!$test", "!**/internal/stream/bus/**", "!**/internal/stream/natsd/**", "!**/internal/harness/sitetest/**", "!**/e2e/harness/**"]
          deny:
            - pkg: github.com/nats-io/nats.go/jetstream
              desc: JetStream is reached through internal/stream/bus
        server:
          files: ["$all", "!$test", "!**/internal/stream/natsd/**", "!**/e2e/sim/world/**"]
          deny:
            - pkg: github.com/nats-io/nats-server
              desc: the NATS server is run by internal/stream/natsd
    errcheck:
      check-type-assertions: true
    exhaustive:
      default-signifies-exhaustive: true
    forbidigo:
      forbid:
        - pattern: ^rand\.(N|Int\w*|Uint\w*|Float\w*|Perm|Shuffle)$
          msg: tests take random numbers from seeded.Rand
        - pattern: ^rapid\.Check$
          msg: use seeded.Check
    interfacebloat:
      max: 6
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: exported
        - name: file-length-limit
          arguments: [{max: 900, skipComments: false, skipBlankLines: false}]
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: unreachable-code
        - name: unused-parameter
        - name: var-declaration
    sloglint:
      no-global: all
      static-msg: true
      key-naming-case: snake
    staticcheck:
      # revive and godoclint look at comments and names; QF is taste.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF*]
    thelper: # which functions gain by Helper is for their author to say
      test: {begin: false}
      fuzz: {begin: false}
      benchmark: {begin: false}
      tb: {begin: false, name: false}
    usetesting:
      os-mkdir-temp: false # the path of a socket is short, that of t.TempDir is not

  exclusions:
    presets: [std-error-handling]
    rules:
      # A table of cases is a variable.
      - path: _test\.go|^e2e/harness/
        linters: [gochecknoglobals, errcheck, exhaustive]
      - path: _test\.go
        text: file-length-limit|receiver-naming
        linters: [revive]
      # The harness exports its helpers only so that tests in other folders can call them.
      - path: ^e2e/harness/
        text: should have comment|receiver-naming
        linters: [revive]
      # Only tests must be seeded. Those of events are by their TestMain.
      - path-except: _test\.go|^e2e/harness/
        linters: [forbidigo]
      - path: ^events/|bench_test\.go
        linters: [forbidigo]
      # The declarations of requests.
      - source: '= (api\.)?(OfHost|Retyped|ofSite|ofEach|series)\[|^var declared '
        linters: [gochecknoglobals]
      # Fixed tables.
      - text: (transitions|copyTransitions|commandNames|factTypes) is a global variable
        linters: [gochecknoglobals]
      # As wide as the system calls, and the commands of the protocol, that they stand for.
      - path: internal/(base/vfs/vfs|nbd/backend)\.go
        linters: [interfacebloat]
      # What every fact has, one line each: events.Fact says what they are.
      - path: ^events/
        text: exported method .*\.(Kind|Subject) should have comment
        linters: [revive]
      # Error codes are an open list, of which a switch picks some.
      - text: missing cases in .* (jetstream\.JSErrCode|fault\.|NoSpace, Corrupt)
        linters: [exhaustive]
      # The protocol's own name for it.
      - text: the error type name .Errno. should conform
        linters: [errname]

formatters:
  enable: [gci, gofumpt]
  settings:
    gci:
      sections: [standard, default, prefix(tidemark)]
      custom-order: true
    gofumpt:
      module-path: tidemark
