from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("ratings", "0001_brew"),)
    operations = (
        migrations.CreateModel(
            name="Rating",
            fields=[
                ("order_id", models.TextField(primary_key=True, serialize=False)),
                ("stars", models.IntegerField()),
            ],
        ),
    )
