package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestFlagsOfBackupServe(t *testing.T) {
	for args, want := range map[string]string{
		"f --nbd unix:s --nbd 127.0.0.1:1":                                  "<nil>",
		"f --nbd :1 --insecure":                                             "<nil>",
		"f --nbd unix:s --nbd :1":                                           "--insecure",
		"f --nbd :1 --nbd-tls-cert c --nbd-tls-key k":                       "--nbd-tls-client-ca",
		"f --nbd :1 --nbd-tls-cert c --nbd-tls-key k --nbd-tls-client-ca a": "<nil>",
		"f --nbd :1 --allow-group root":                                     "--insecure",
		"f --nbd unix:s --allow-group root,0":                               "<nil>",
		"f --nbd unix:s --allow-group no-such":                              `--allow-group: there is no group "no-such"`,
		"f":                                                                 "say where to listen",
		"f --nbd unix:s --cache-size 1MiB":                                  "at least 4MiB",
		"s3://a:b@127.0.0.1/c --nbd unix:s":                                 "not a URL",
	} {
		var cfg Backups
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		cfg.Register(flags)
		if err := flags.Parse(strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
		if err := cfg.check(flags.Arg(0)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", args, err)
		}
	}
}
