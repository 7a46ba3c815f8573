package place

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// credentialTimeout bounds one request to a credential service.
	credentialTimeout = 30 * time.Second
	// renewalPause is the time between attempts to renew credentials that are still valid.
	renewalPause = 10 * time.Second
)

// keyChain is a credentials.Provider that uses the first of several sources that has credentials,
// and from then on only that source. If a renewal fails, it keeps the current credentials until they
// expire, and then returns a transient error. The library's own chain would instead continue
// anonymously, which S3 answers with a permanent "access denied".
//
// If no source has credentials at the first request, all requests are anonymous. That is enough to
// read a public bucket.
type keyChain struct {
	sources []keySource
	client  *http.Client // for credential services

	mu       sync.Mutex // guards the fields below
	searched bool
	source   *keySource // nil if anonymous
	failures []string   // why sources were skipped
	current  credentials.Value
	retryAt  time.Time // no renewal is attempted before this time
}

type keySource struct {
	credentials.Provider
	name string // for messages
}

// newKeyChain looks in the environment, then in the AWS configuration files, then asks for the
// role of the pod, container or machine.
func newKeyChain(getenv func(string) string, client *http.Client) *keyChain {
	if id := getenv("AWS_ACCESS_KEY_ID"); id != "" {
		static := &credentials.Static{Value: credentials.Value{
			AccessKeyID: id, SecretAccessKey: getenv("AWS_SECRET_ACCESS_KEY"), SessionToken: getenv("AWS_SESSION_TOKEN"),
			SignerType: credentials.SignatureV4,
		}}
		return &keyChain{sources: []keySource{{static, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"}}}
	}
	c := &keyChain{client: client, sources: []keySource{{new(credentials.FileAWSCredentials), "the AWS profile"}}}
	role := new(credentials.IAM)
	role.Container.CredentialsFullURI = getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI")
	role.Container.CredentialsRelativeURI = getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
	role.EKSIdentity.TokenFile = getenv("AWS_WEB_IDENTITY_TOKEN_FILE")
	// With any of these set, the provider does not contact the EC2 metadata service.
	container := role.Container.CredentialsFullURI != "" || role.Container.CredentialsRelativeURI != "" || role.EKSIdentity.TokenFile != ""
	if container || !strings.EqualFold(getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		c.sources = append(c.sources, keySource{role, "the IAM role"})
	}
	return c
}

func (c *keyChain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

func (c *keyChain) RetrieveWithCredContext(request *credentials.CredContext) (credentials.Value, error) {
	cc := &credentials.CredContext{Client: c.client}
	if request != nil {
		cc.Endpoint, cc.Context = request.Endpoint, request.Context
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.searched {
		c.search(cc)
		return c.current, nil
	}
	if c.source == nil {
		return c.current, nil
	}
	renewed, err := c.source.retrieve(cc)
	switch now := time.Now(); {
	case err == nil:
		c.current = renewed
	case now.Add(renewalPause).Before(c.current.Expiration):
		c.retryAt = now.Add(renewalPause)
	default:
		return credentials.Value{}, fmt.Errorf("cannot renew the S3 credentials from %s: %w", c.source.name, err)
	}
	return c.current, nil
}

// search selects the source. c.mu must be held.
func (c *keyChain) search(cc *credentials.CredContext) {
	c.searched, c.current = true, credentials.Value{SignerType: credentials.SignatureAnonymous}
	for i, source := range c.sources {
		value, err := source.retrieve(cc)
		if err == nil {
			c.source, c.current = &c.sources[i], value
			return
		}
		if !errors.Is(err, fs.ErrNotExist) {
			c.failures = append(c.failures, fmt.Sprintf("%s: %v", source.name, err))
		}
	}
}

func (s *keySource) retrieve(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := s.RetrieveWithCredContext(cc)
	if err == nil && (value.AccessKeyID == "" || value.SecretAccessKey == "") {
		err = errors.New("the access key or its secret is missing")
	}
	return value, err
}

func (c *keyChain) IsExpired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.searched || c.source != nil && c.source.IsExpired() && !time.Now().Before(c.retryAt)
}

// advice returns the next step for a user whose request was denied.
func (c *keyChain) advice() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.source != nil {
		return "check the credentials from " + c.source.name + ", and their permissions on the bucket"
	}
	why := ""
	if len(c.failures) > 0 {
		why = " (" + strings.Join(c.failures, "; ") + ")"
	}
	return "no credentials were found" + why + ": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use ~/.aws/credentials"
}
