from msgspec.structs import replace

from zlayer.control.admission.revived_core import add_revived, list_revived
from zlayer.model.deployment import Deployment, ImageSpec, Service

WEB = Service(name="web", image=ImageSpec(name="web:1"), secrets={"key": 1, "smtp": 1}, variables={"KEY": "key"})


def shop(**fields: object) -> Deployment:
    return Deployment(name="shop", services={"web": replace(WEB, **fields)})


def test_a_roll_back_names_the_earlier_values_before_its_advice() -> None:
    text = add_revived("web crashed. Try: zlayer logs", "zlayer logs", shop(secrets={"key": 2, "smtp": 2}), shop())
    assert text == "web crashed. The earlier values of secret smtp, variable KEY are in use again. Try: zlayer logs"


def test_a_roll_back_with_the_same_values_keeps_its_message() -> None:
    assert add_revived("web crashed", "", shop(secrets={**WEB.secrets, "new": 1}), shop()) == "web crashed"


def test_the_value_in_the_file_counts_as_an_earlier_one() -> None:
    assert list_revived(shop(), shop(variables={}, secrets={}, env={"KEY": "leaked"})) == ["variable KEY"]
