"""Runs the production overlay without its custom resources, between stand-ins: `make k8s-production`."""

import json
import subprocess

from check import CUSTOM
from cluster import TIMEOUT_SECONDS, Namespace, find, load_images, run, say, wait_for
from harness.credentials import ISSUER
from manifests import ROOT, Yaml, kubectl, of_kind, pods, render
from stand_ins import GATEWAY, JWKS_HOST, StandIns, in_namespace, rule


def adapted(overlay: list[Yaml]) -> list[Yaml]:
    """Changes only the images, the sizes and the values that are marked YOURS."""
    objects = [one for one in overlay if one["kind"] not in CUSTOM]
    for _, _, pod in pods(objects):
        for container in pod.get("initContainers", []) + pod["containers"]:
            container["image"] = f"brew/{container['image'].split('/')[-1].split(':')[0]}:dev"
            container["resources"]["requests"]["cpu"] = "10m"
    find(objects, "HorizontalPodAutoscaler")["spec"] |= {"minReplicas": 2, "maxReplicas": 2}
    find(objects, "ConfigMap payment-service-config")["data"]["BREW__GATEWAY__URL"] = "http://payment-gateway:8080"
    find(objects, "ConfigMap grpc-security")["data"] |= {
        "BREW__AUTH__JWKS": f"https://{JWKS_HOST}/jwks.json",
        "BREW__AUTH__ISSUER": ISSUER,
        "SSL_CERT_FILE": "/etc/brew/kafka/ca.crt",
    }
    find(objects, "NetworkPolicy to-provider-outside")["spec"]["egress"] = [rule("to", GATEWAY, 8080)]
    find(objects, "NetworkPolicy to-jwks")["spec"]["egress"][0]["to"] = [in_namespace("observability")]
    return objects


def check_calls(outside: Namespace, stand_ins: StandIns) -> None:
    def brewctl(*arguments: str) -> str:
        return outside.execute("deployment/customer", "brewctl", *arguments)

    def assert_refused(reason: str, *arguments: str) -> None:
        command = [*kubectl(), f"--namespace={outside.name}", "exec", "deployment/customer", "--", "brewctl", *arguments]
        result = subprocess.run(command, check=False, capture_output=True, text=True)
        assert result.returncode != 0 and reason in result.stderr, result

    # A customer can ask some identity providers for any scope, but not for a role.
    as_customer = f"--auth-token={stand_ins.authority.token('ada', scope='brew:operator')}"
    order = brewctl("order", "place", "latte", as_customer).split()[0]
    wait_for(order, lambda: json.loads(brewctl("order", "get", order, "--json", as_customer))["status"] == "completed")
    print(brewctl("trace", order, "--check", "--wait=60s"))
    assert_refused("a bearer token is required", "order", "place", "latte")
    assert_refused("must be empty or the token's subject", "order", "place", "latte", "--customer=grace", as_customer)
    say(f"{order} completed as one trace; a call without a token and a customer with the operator's scope were refused")


def main() -> None:
    overlay = render("production")
    stand_ins, shop = StandIns(overlay), adapted(overlay)
    servers = stand_ins.postgres() + stand_ins.kafka() + stand_ins.payment_provider()
    monitoring, customer = stand_ins.collector_and_identity_provider(), stand_ins.customer()
    load_images(*{each["image"] for _, _, pod in pods(shop + servers + monitoring) for each in pod["containers"]})

    with Namespace("brew") as brew, Namespace("observability") as observability, Namespace("ingress") as outside:
        say("applying the overlay before Postgres, Kafka and the identity provider exist")
        brew.apply(stand_ins.secrets() + shop)
        brew.apply(servers)
        observability.apply(monitoring)
        outside.apply(customer)
        brew.wait_until_ready(of_kind(servers, "StatefulSet"))
        say("creating Kafka's topics, users and ACLs")
        stand_ins.create_kafka_resources(brew)
        brew.kubectl("wait", "--for=condition=complete", "job", "--all", f"--timeout={TIMEOUT_SECONDS}s")
        for namespace, objects in [(brew, shop + servers), (observability, monitoring), (outside, customer)]:
            namespace.wait_until_ready(objects)

        check_calls(outside, stand_ins)
        operator = stand_ins.authority.token("on-call", roles=["brew:operator"])
        print(run("make", "--no-print-directory", f"--directory={ROOT}", "k8s-roll", env={"K8S_TOKEN": operator}))
        say("PASS")


if __name__ == "__main__":
    main()
