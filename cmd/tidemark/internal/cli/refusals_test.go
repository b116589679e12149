package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/restartcheck"
)

func TestWhichListenersOfAUnitMayRefuse(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	if err := os.WriteFile(filepath.Join(folder, "east.yaml"), []byte("auth: true\nnbd: [\"127.0.0.1:7\"]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const (
		serve   = "serve --data /none --site east "
		cluster = " --cluster-listen 127.0.0.1:6222 --cluster-join 127.0.0.1:6222,127.0.0.1:6223"
		tls     = " --nbd-tls-cert /none --nbd-tls-key /none"
		nats    = "NATS 127.0.0.1:4222;"
		nbd     = "NBD 127.0.0.1:10809;"
	)
	for _, c := range []struct{ line, variable, passed, want, wantErr string }{
		{line: serve, want: nbd + nats},
		{line: serve + "--insecure"},
		{line: serve, variable: "TIDEMARK_INSECURE=true"},
		{line: serve, variable: "TIDEMARK_LISTEN=127.0.0.2", want: nbd},
		{line: serve, variable: "TIDEMARK_CONFIG=east.yaml", want: "NBD 127.0.0.1:7;"},
		{line: serve + "--nats-url nats://127.0.0.1:4222", want: nbd},
		{line: serve + "--services policy", want: nats},
		{line: serve + "--nbd unix:/none" + cluster, want: nats + "cluster 127.0.0.1:6222;"},
		{line: serve + "--cluster-secret-file /none" + cluster, want: nbd + nats},
		{line: serve + tls, want: nbd + nats},
		{line: serve + "--nbd :1 --nbd-tls-client-ca /none" + tls, want: nats},
		{line: serve + "--nbd :1" + tls, wantErr: "--nbd-tls-client-ca"},
		{line: serve, variable: "TIDEMARK_ALLOW_GROUP=no-such-group", wantErr: "TIDEMARK_ALLOW_GROUP"},
		{line: "gateway --data /none --context east --http 127.0.0.1:8081"},
		{line: "gateway", variable: "TIDEMARK_GATEWAY_NBD=127.0.0.1:1", passed: "[::1]:2", want: "NBD [::1]:2;NBD 127.0.0.1:1;"},
		{line: "gateway" + tls, passed: "[::]:2", want: "NBD [::]:2;", wantErr: "--nbd-tls-client-ca"},
		{line: "--timeout 1s backup serve repo.toml --nbd 127.0.0.1:10809", want: nbd},
		{line: "guest watch"},
	} {
		name, value, _ := strings.Cut(c.variable, "=")
		start := restartcheck.Start{Args: strings.Fields(c.line), Env: map[string]string{name: value}, Folder: folder, Sockets: strings.Fields(c.passed)}
		all, err := listenersOf(newRoot(&cli{}), start)
		got := ""
		for _, l := range all {
			if !l.Users.All {
				got += l.Protocol + " " + l.Address + ";"
			}
		}
		if got != c.want || (err == nil) != (c.wantErr == "") || (err != nil && !strings.Contains(err.Error(), c.wantErr)) {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}
