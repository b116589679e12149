package webhook

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"tidemark/events"
)

func TestParseEndpoint(t *testing.T) {
	for raw, private := range map[string]bool{
		"https://hooks.example.com/T0/secret?x=1": false, "https://8.8.8.8:8443/": false, "https://[2606:4700::1111]/": false,
		"http://hooks.example.com/": true, "https://10.0.0.1/": true, "http://localhost:8000/": true, "https://[::1]/": true,
	} {
		e, err := ParseEndpoint(raw, true)
		if err != nil || len(e.Name) != nameDigits || strings.Contains(fmt.Sprintf("%v", e), "secret") {
			t.Errorf("%s: %v, %v", raw, e, err)
		}
		if _, err := ParseEndpoint(raw, false); (err != nil) != private {
			t.Errorf("%s without private addresses: %v", raw, err)
		}
	}
	for _, raw := range []string{
		"", "hooks.example.com", "//hooks.example.com", "ftp://hooks.example.com", "https://", "https:hooks", "https://:443/",
		"https://hooks.example.com:99999/secret", "https://hooks.example.com:0/",
		"https://secret:secret@hooks.example.com/", "https://hooks.example.com/#secret", "https://hooks.example.com/%zzsecret", "https://a b/secret",
	} {
		if e, err := ParseEndpoint(raw, true); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v, %v", raw, e, err)
		}
	}
}

func TestParseSecrets(t *testing.T) {
	secret := func(n int) string { return "whsec_" + base64.StdEncoding.EncodeToString(make([]byte, n)) }
	for text, want := range map[string]int{
		secret(24): 1, secret(64) + "\n": 1, secret(32) + "\r\n\n" + secret(33) + "\n": 2,
		"": 0, "\n": 0, secret(23): 0, secret(65): 0, "whsec_": 0, "whsec_!!!!": 0, secret(32) + "\nrest": 0,
		strings.TrimPrefix(secret(32), "whsec_"): 0, strings.Repeat(secret(32)+"\n", 5): 0,
	} {
		all, err := ParseSecrets([]byte(text))
		if len(all) != want || (err == nil) != (want > 0) {
			t.Errorf("%q: %d secrets, %v", text, len(all), err)
		}
	}
	shown, _ := ParseSecrets([]byte(secret(24)))
	if text := fmt.Sprintf("%v %+v %#v %s", shown, shown, shown, shown[0]); strings.Contains(text, "AAAA") || strings.Contains(text, "0x0") {
		t.Errorf("a secret prints: %s", text)
	}
}

// TestSignature is the example that the libraries of Standard Webhooks test themselves by.
func TestSignature(t *testing.T) {
	secrets, err := ParseSecrets([]byte("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"))
	if err != nil {
		t.Fatal(err)
	}
	at, body := time.Unix(1614265330, 0), []byte(`{"test": 2432232314}`)
	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	if got := Signature(secrets, "msg_p5jXN8AQM9LWM0D4loKWxJek", at, body); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if got := Signature(append(secrets, Secret{make([]byte, 24)}), "msg_p5jXN8AQM9LWM0D4loKWxJek", at, body); !strings.HasPrefix(got, want+" v1,") {
		t.Errorf("with two secrets: %s", got)
	}
}

func TestEncode(t *testing.T) {
	at := events.InstantOf(time.Date(2026, 11, 20, 8, 0, 0, 5, time.UTC))
	for name, c := range map[string]struct {
		turn events.LifecycleNoted
		want map[string]any
	}{
		"of a directory": {
			events.LifecycleNoted{Directory: "a1", Pool: "vms", Path: "/prod/db", Node: "n1", What: events.Promoted, Detail: "forced", At: at},
			map[string]any{"type": "tidemark.directory.promoted", "subject": "vms/prod/db"},
		},
		"of an instance": {
			events.LifecycleNoted{Node: "n1", With: "journal", What: events.InstanceLost, At: at},
			map[string]any{"type": "tidemark.instance.lost", "subject": "n1/journal"},
		},
	} {
		body, err := Encode("0123abcd", "east", 17, c.turn)
		if err != nil {
			t.Fatal(err)
		}
		var got map[string]any
		if err := json.Unmarshal(body, &got); err != nil {
			t.Fatal(err)
		}
		for key, want := range map[string]any{
			"specversion": "1.0", "id": "LIFECYCLE-17", "source": "/tidemark/sites/0123abcd", "tidemarksite": "east",
			"datacontenttype": "application/json", "time": "2026-11-20T08:00:00.000000005Z", "type": c.want["type"], "subject": c.want["subject"],
		} {
			if got[key] != want {
				t.Errorf("%s: %s is %v, want %v", name, key, got[key], want)
			}
		}
		if data, ok := got["data"].(map[string]any); !ok || data["what"] != string(c.turn.What) || data["node"] != "n1" {
			t.Errorf("%s: data %v", name, got["data"])
		}
	}
}

func TestPublic(t *testing.T) {
	for _, address := range []string{
		"1.1.1.1", "8.8.8.8", "93.184.216.34", "172.15.255.255", "172.32.0.0", "100.63.255.255", "100.128.0.0", "223.255.255.255",
		"2606:4700::1111", "2a00:1450:4001::1", "::ffff:8.8.8.8", "64:ff9b::808:808",
	} {
		if !Public(netip.MustParseAddr(address)) {
			t.Errorf("%s is not taken for public", address)
		}
	}
	for _, address := range []string{
		"0.0.0.0", "0.1.2.3", "127.0.0.1", "127.255.255.255", "10.0.0.1", "172.16.0.1", "172.31.255.255", "192.168.0.1",
		"169.254.169.254", "100.64.0.1", "100.100.100.200", "168.63.129.16", "192.0.0.192", "192.0.2.1", "198.18.0.1",
		"198.51.100.1", "203.0.113.1", "224.0.0.1", "239.255.255.255", "240.0.0.1", "255.255.255.255",
		"::", "::1", "::7f00:1", "::ffff:127.0.0.1", "::ffff:10.0.0.1", "::ffff:169.254.169.254", "64:ff9b::7f00:1", "64:ff9b::a9fe:a9fe",
		"64:ff9b:1::1", "fe80::1", "fe80::1%eth0", "fec0::1", "fc00::1", "fd00:ec2::254", "ff02::1", "2001:db8::1", "2001::1", "2002:7f00:1::",
		"100::1", "3fff::1", "4000::1",
	} {
		if Public(netip.MustParseAddr(address)) {
			t.Errorf("%s is taken for public", address)
		}
	}
}

func TestRefusePrivate(t *testing.T) {
	if err := refusePrivate("tcp4", "1.1.1.1:443", nil); err != nil {
		t.Error(err)
	}
	for _, address := range []string{"127.0.0.1:80", "[::1]:443", "[fe80::1%lo]:443"} {
		if err := refusePrivate("tcp", address, nil); !errors.As(err, new(*BlockedError)) {
			t.Errorf("%s: %v", address, err)
		}
	}
	if err := refusePrivate("tcp", "nonsense", nil); err == nil {
		t.Error("what cannot be read is let through")
	}
}
