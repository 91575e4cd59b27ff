# Turns on TLS and bearer tokens for the three gRPC APIs.
#
# Each service needs the Secret <service>-tls with tls.crt, tls.key and ca.crt. One CA must issue all three certificates, each
# for the DNS name <service>. The overlay must allow egress to the JWKS URL.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  # Separate from brew-config, because the publisher has none of these settings.
  - name: grpc-security
    literals:
      # YOURS: the identity provider. An empty JWKS setting turns authentication off.
      # If a private CA has signed its certificate, also set SSL_CERT_FILE to a mounted copy of the CA certificate.
      - BREW__AUTH__JWKS=https://login.example.com/.well-known/jwks.json
      - BREW__AUTH__ISSUER=https://login.example.com/
      - BREW__AUTH__AUDIENCE=brew
      # YOURS: a claim that only administrators can fill. Some providers grant any scope that a customer asks for.
      - BREW__AUTH__OPERATOR_CLAIM=roles
      - BREW__TLS__CERT_FILE=/etc/brew/tls/tls.crt
      - BREW__TLS__KEY_FILE=/etc/brew/tls/tls.key
patches:
  - path: services.yaml
  # A patch with a target is skipped if the overlay lacks that workload.
  - path: tools.yaml
    target: { kind: Deployment, name: brew-tools }
  - target: { kind: Deployment, name: (order|inventory|payment)-service }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/envFrom/-
        value:
          configMapRef:
            name: grpc-security
  # The base declares h2c, which would make a gateway connect without TLS.
  - target: { kind: Service, name: (order|inventory|payment)-service }
    patch: |
      - op: replace
        path: /spec/ports/0/appProtocol
        value: https
