package cli

import (
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

func TestConfigCheckRefusesWhatCannotBeMeant(t *testing.T) {
	for line, want := range map[string]string{
		"advertise: nats://fd00::1:4222":                   "c.yaml:2: --advertise nats://fd00::1:4222: an IPv6 address needs brackets",
		"advertise: nats://fd00::1":                        "needs brackets",
		"advertise: tls://east:4222, nats://0.0.0.0:4222":  "--advertise nats://0.0.0.0:4222: 0.0.0.0 stands for all addresses",
		"advertise: nats://[::]:4222":                      ":: stands for all addresses",
		"advertise: nats://:4222":                          "the host is missing",
		"advertise: nats://east:70000":                     "the port is 1 to 65535",
		"advertise: nats://east:0":                         "the port is 1 to 65535",
		"advertise: nats://east:4222:4222":                 "neither an address nor a host's name",
		"advertise: nats://10.0.0.256:4222":                "no IPv4 address",
		"advertise: nats://010.0.0.1:4222":                 "no IPv4 address",
		"advertise: nats://224.0.0.1:4222":                 "not the address of one host",
		"advertise: nats://a:4222/nats://b:4222":           "put commas between",
		"advertise: nats://$HOSTNAME:4222":                 "c.yaml:2: --advertise: $HOSTNAME is not expanded",
		"nats-url: nats://u:SECRET@127.0.0.1:99999":        "nats://u:xxxxx@127.0.0.1:99999: the port",
		"node: ${HOSTNAME}":                                "c.yaml:2: --node: ${HOSTNAME} is not expanded",
		"node: n-$(hostname)":                              "$(hostname) is not expanded",
		"node: '{{ inventory_hostname }}'":                 "{{ inventory_hostname }} is not expanded",
		"node: '%H'":                                       "%H is not expanded",
		"node: !env HOSTNAME":                              "the YAML tag !env is ignored",
		"http: ${HOST}:8080":                               "${HOST} is not expanded",
		"guestbook: /var/$USER/guests":                     "$USER is not expanded",
		"site: “east”":                                     "the quotes are part of the value",
		"guestbook: |\n  guests\n":                         "line break",
		"guestbook: off":                                   "off is read as a path",
		"guestbook: /missing/guests":                       "there is no folder /missing",
		"guestbook: .":                                     "this is a folder",
		"nbd-max-connections: 0100":                        "c.yaml:2: --nbd-max-connections: 0100 is read as the octal number 64: write 100",
		"nbd: unix:a,unix:b":                               "one path with a comma",
		"nbd: [unix:/tmp/a, unix:/tmp//a]":                 "both listen on",
		"http: :10809\ninsecure: true":                     "--http and --nbd both listen on 127.0.0.1:10809, which :10809 includes",
		"http: 127.0.0.1:04222":                            "both listen on",
		"http: 127.0.0.300:80\ninsecure: true":             "no IPv4 address",
		"listen: ${HOSTNAME}":                              "c.yaml:2: --listen: ${HOSTNAME} is not expanded",
		"listen: 0.0.0.0":                                  "c.yaml:2: --listen 0.0.0.0 is every address",
		"listen: east:70000":                               "c.yaml:2: --listen ",
		"listen: 224.0.0.1":                                "not the address of one host",
		"listen: no":                                       "--listen: no is read as a name",
		"listen: 0.0.0.0:8080\nadvertise: tls://east:8080": "--http and --listen both listen on 127.0.0.1:8080, which 0.0.0.0:8080 includes",
		"http-name: a.example,b.example":                   "neither an address nor a host's name",
	} {
		code, _, messages := tidemark(t, "", "config", "check", configFile(t, "c.yaml", "data: d\n"+line))
		if code != 2 || !strings.Contains(messages, want) || strings.Contains(messages, "SECRET") {
			t.Errorf("%q: exit code %d: %s", line, code, messages)
		}
	}
	t.Setenv("TIDEMARK_DATA", "~/east")
	if code, _, messages := tidemark(t, "", "config", "check", configFile(t, "c.yaml", "site: east")); code != 2 || !strings.Contains(messages, "TIDEMARK_DATA: --data: ~ is not") {
		t.Errorf("~ in a variable: exit code %d: %s", code, messages)
	}
}

func TestConfigCheckAcceptsWhatOnlyLooksOdd(t *testing.T) {
	for _, line := range []string{
		"advertise: nats://[fd00::1]:4222,tls://East-1.example.:4222, nats://my_host, wss://proxy.example/nats",
		"advertise: nats://[fe80::1%25eth0]:4222",
		"nats-url: nats://u:pa$word@127.0.0.1:4222",
		"webhook: https://127.0.0.1/a?$filter=%H1\nwebhook-allow-private: yes\nwebhook-secret-file: " + configFile(t, "secret", "whsec_"+strings.Repeat("abcd", 8)),
		"nbd-max-connections: 0x40", "nbd-max-connections: 1_000", "journal-flush-entries: 0", "site: 007", "site: no",
		"listen: east.example", "listen: 127.0.0.1", "listen: fd00::1", "listen: 0.0.0.0\nadvertise: tls://east:4222",
		"http: 127.0.0.2:10809", "http: 127.0.0.1:0\nnbd: 127.0.0.1:0", "http: ''", "guestbook: ./off", "guestbook: d/guests", "site: !!str 1",
	} {
		if code, _, messages := tidemark(t, "", "config", "check", configFile(t, "c.yaml", "data: d\n"+line)); code != 0 {
			t.Errorf("%q: exit code %d: %s", line, code, messages)
		}
	}
}

func TestServeOnlyWarnsAboutADoubt(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := startServe(t, "--config", configFile(t, "c.yaml", "data: d\nsite: east\nnode: ${HOSTNAME}\nnbd-max-connections: 0100\nadvertise: nats://0.0.0.0:1"))
	for _, want := range []string{"c.yaml:3: --node: ${HOSTNAME} is not", "c.yaml:4: --nbd-max-connections: 0100 is read as", "c.yaml:5: --advertise"} {
		if !strings.Contains(s.log.String(), want) {
			t.Errorf("the log lacks %q", want)
		}
	}
	if got := s.values["node"]; !strings.Contains(got, "${HOSTNAME}") {
		t.Errorf("the node is called %s", got)
	}
}
