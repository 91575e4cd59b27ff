"""Applies the shipped KafkaUser resources to a cluster, as Strimzi's User Operator would."""

import re
from pathlib import Path
from typing import Any

import yaml
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

USERS_FILE = Path(__file__).resolve().parents[2] / "k8s/components/strimzi/users.yaml"
PATTERN_TYPES = {"literal": ResourcePatternType.LITERAL, "prefix": ResourcePatternType.PREFIXED}


def read_acls() -> dict[str, list[AclBinding]]:
    """Returns the ACLs of each user."""
    acls = {}
    for user in yaml.safe_load_all(USERS_FILE.read_text()):
        name, rules = user["metadata"]["name"], user["spec"]["authorization"]["acls"]
        acls[name] = [
            AclBinding(*acl_fields(name, rule, operation)) for rule in rules for operation in rule["operations"]
        ]
    return acls


def create_users(admin: AdminClient, passwords: dict[str, str]) -> None:
    """Creates each login after its ACLs, so a broker that accepts the login also knows the ACLs."""
    for name, acls in read_acls().items():
        for created in admin.create_acls(acls).values():
            created.result()
        create_login(admin, name, passwords[name])


def create_login(admin: AdminClient, name: str, password: str) -> None:
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
    login = UserScramCredentialUpsertion(name, scram, password.encode())
    admin.alter_user_scram_credentials([login])[name].result()


def acl_fields(user: str, rule: dict[str, Any], operation: str) -> tuple[Any, ...]:
    """Turns a rule of users.yaml into the arguments of `AclBinding` or `AclBindingFilter`."""
    resource = rule["resource"]
    if resource["type"] == "cluster":
        resource = {"type": "broker", "name": "kafka-cluster"}
    return (
        ResourceType[_constant_name(resource["type"])],
        resource["name"],
        PATTERN_TYPES[resource.get("patternType", "literal")],
        f"User:{user}",
        rule.get("host", "*"),
        AclOperation[_constant_name(operation)],
        AclPermissionType[_constant_name(rule.get("type", "allow"))],
    )


def _constant_name(name: str) -> str:
    """Turns DescribeConfigs into DESCRIBE_CONFIGS."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).upper()
