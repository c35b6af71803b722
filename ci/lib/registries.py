"""The settings of Karapace, a schema registry that keeps its schemas in a topic. ci/ops/schemas/run says where to get it."""


def karapace_variables(bootstrap, port):
    settings = {"bootstrap_uri": bootstrap, "port": port, "advertised_hostname": "127.0.0.1",
                "karapace_registry": "true", "log_level": "WARNING", "waiting_time_before_acting_as_master_ms": 500}
    return {f"KARAPACE_{name.upper()}": str(value) for name, value in settings.items()}
