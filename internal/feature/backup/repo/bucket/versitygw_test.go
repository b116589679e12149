package bucket

import (
	"net/http"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/versitygw"
)

func TestWrongSecretIsDenied(t *testing.T) {
	t.Parallel()
	if !versitygw.Available() {
		t.Skip("SKIPPED: no server checks signatures: `.ci/run s3` runs this package's tests against versitygw")
	}
	c := s3Config(startS3(t))
	must(t, open(t, c).Prepare(t.Context()))
	c.SecretKey += "x"
	if err := open(t, c).Put(t.Context(), "keys/a", []byte("a")); fault.CodeOf(err) != fault.Denied || !strings.Contains(err.Error(), "SignatureDoesNotMatch") {
		t.Error(err)
	}
}

func TestKeysComeFromTheConfigurationAlone(t *testing.T) {
	for _, variable := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"} {
		t.Setenv(variable, "ambient")
	}
	c := s3Config(between(t, startS3(t), func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if !strings.Contains(r.Header.Get("Authorization"), "Credential="+accessKey+"/") || r.Header.Get("X-Amz-Security-Token") != "" {
			t.Errorf("%s has %v", r.URL, r.Header)
		}
		pass.ServeHTTP(w, r)
	}))
	must(t, open(t, c).Prepare(t.Context()))
	c.AccessKey, c.SecretKey = "", ""
	if _, err := Open(c); err == nil {
		t.Error("a configuration without keys is accepted")
	}
}
