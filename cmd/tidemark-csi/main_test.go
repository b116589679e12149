package main

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
)

func TestWrongUsageIsExplained(t *testing.T) {
	for line, want := range map[string]string{
		"":                  "name a command",
		"serve":             `no command "serve"`,
		"node --endpoint x": "--endpoint",
		"node":              "give --devices, --gateway-prefix, --kubernetes, --nats-url, --node, --socket",
		"controller extra":  `"extra" is not a flag`,
		"setup --data d --pool p --nats-url nats://127.0.0.1:1 --kubernetes 127.0.0.1:1": "https://",
	} {
		err := run(t.Context(), strings.Fields(line), t.Output(), slog.New(slog.DiscardHandler))
		if fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", line, err, want)
		}
	}
}

func TestListenReplacesOnlyADeadSocket(t *testing.T) {
	t.Chdir(t.TempDir()) // the whole path may be too long for a socket
	first, err := listen(t.Context(), "socket")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := listen(t.Context(), "socket"); fault.CodeOf(err) != fault.Busy {
		t.Errorf("beside a running driver: %v", err)
	}
	first.Close()
	if err := os.WriteFile("file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := listen(t.Context(), "file"); err == nil {
		t.Error("a file was replaced")
	}
}
