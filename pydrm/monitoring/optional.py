"""Entry points for metrics, which import the optional `metrics` extra on demand."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from pydrm.errors import ConfigurationError
from pydrm.monitoring.sample import Reading

if TYPE_CHECKING:
    from pydrm.monitoring.prometheus import Collector


def collector(read: Callable[[], Reading], elsewhere: Callable[[], str | None] = lambda: None) -> Collector:
    """
    Return a collector for a prometheus-client registry. See `Collector` for the arguments.

    Raises:
        ConfigurationError: prometheus-client is not installed.
    """
    try:
        from pydrm.monitoring.prometheus import Collector
    except ImportError as error:
        raise ConfigurationError("metrics need prometheus-client: pip install 'pydrm[metrics]'") from error
    return Collector(read, elsewhere)


def metrics_text(read: Callable[[], Reading]) -> str:
    """Return the metrics in Prometheus' text format. Raises the same errors as `collector`."""
    found = collector(read)
    from pydrm.monitoring.prometheus import exposed

    return exposed(found)
