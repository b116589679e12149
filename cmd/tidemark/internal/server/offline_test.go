package server

import (
	"errors"
	"testing"
)

func TestWhereASiteListensOffline(t *testing.T) {
	cause := errors.New("no such host")
	for flags, want := range map[string]natsAddresses{
		"--listen east": {"127.0.0.1:0", defaultNATSListen, cause},
		"--listen 10.0.0.1 --nats-listen 10.0.0.1:4222": {"127.0.0.1:0", "", cause},
		"--listen east --nats-listen 0.0.0.0:4222":      {"0.0.0.0:4222", "", nil},
		"--listen east:0": {},
		"":                {},
	} {
		cfg, err := validated(t, flags)
		if err != nil {
			t.Fatal(err)
		}
		var got natsAddresses
		if cfg.mayStartOffline(true) {
			got = cfg.planOffline(cause)
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", flags, got, want)
		}
		if cfg.mayStartOffline(false) {
			t.Errorf("%s: a new site starts without its address", flags)
		}
	}
}
