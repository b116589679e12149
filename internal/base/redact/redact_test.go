package redact

import (
	"net/url"
	"strings"
	"testing"
)

func TestURL(t *testing.T) {
	for raw, want := range map[string]string{
		"nats://127.0.0.1:4222":                        "nats://127.0.0.1:4222",
		"nats://ann:s3cret@east:4222":                  "nats://ann:xxxxx@east:4222",
		"nats://s3cret@east:4222":                      "nats://xxxxx@east:4222",
		"nats://ann:s3cret@a:4222, tls://bob:s3cret@b": "nats://ann:xxxxx@a:4222, tls://bob:xxxxx@b",
		"nats://ann:s3cret@a,nats://bob:s3cret@b":      "nats://ann:xxxxx@a,nats://bob:xxxxx@b",
		"nats://ann:s3cret@a:4222,bob:s3cret@b:4222":   "nats://ann:xxxxx@b:4222",
		"nats://ann:s3cret/1@s3cret?#%zz@east":         "nats://ann:xxxxx@east",
		"ann:s3cret@east:4222":                         "ann:xxxxx@east:4222",
		"s3cret@east":                                  "xxxxx@east",
		"nats://ann:s3cret@east:port":                  "nats://ann:xxxxx@east:port",
		"http://mon:s3cret@east:8222/varz":             "http://mon:xxxxx@east:8222/varz",
		"":                                             "",
	} {
		if got := URL(raw); got != want || strings.Contains(got, "s3cret") {
			t.Errorf("URL(%q) = %q, want %q", raw, got, want)
		}
	}
}

func TestErrorsDoNotRepeatURLs(t *testing.T) {
	wrong := strings.Replace("nats://ann:s3cret@east:4222", "4222", "port", 1)
	_, err := url.Parse(wrong)
	if err == nil || !strings.Contains(err.Error(), "s3cret") {
		t.Fatalf("the parser's error is %v", err)
	}
	if got := Error(err); strings.Contains(got.Error(), "s3cret") {
		t.Error(got)
	}
}
